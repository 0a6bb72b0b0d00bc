// How several claims have one device: each an amount of a GPU's memory, or each a replica of
// time-slicing or MPS. Pure, any thread.
#pragma once

#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "report/dra_rules.h"
#include "resources/inputs.h"

namespace ndp::dra {

// Each replica is a device in the node's slices, which the scheduler searches for each pod.
inline constexpr int kMaxDevices = 1024;

using report::MemoryOfShare;
using report::ReplicaName;
using report::ReplicaOf;
using report::WithoutReplica;

// A claim names no resource, but sharing and some conditions belong to one.
struct OfferedDevice {
  const resources::Resource* resource = nullptr;
  const resources::Device* device = nullptr;

  bool has_mps() const { return device != nullptr && device->mps; }
  Target target() const { return device->target(resource->name); }
};
// Both pointers are null if no resource has the device.
OfferedDevice FindOffered(const resources::Resources& offered, std::string_view uuid);

// The most replicas of one device with which the node stays within kMaxDevices.
int MostReplicas(const resources::Resources& offered);

// What the node's slices offer.
struct Shares {
  std::set<std::string> by_memory;  // UUIDs of GPUs
  int most_replicas = kMaxDevices;  // of one device
  bool operator==(const Shares&) const = default;
};
// Adds conditions for what the settings ask for in vain.
Shares PlanShares(const resources::Inputs& in, bool server_drops_shares,
                  std::vector<Condition>& conditions);

}  // namespace ndp::dra
