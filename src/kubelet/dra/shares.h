// How several claims have one device: each an amount of a GPU's memory, or each a replica of
// time-slicing. Pure, any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "report/dra_files.h"
#include "resources/inputs.h"

namespace ndp::dra {

// Each replica is a device in the node's slices, which the scheduler searches for each pod.
inline constexpr int kMaxDevices = 1024;

// "gpu-3-share-0"
std::string ReplicaName(std::string_view device, int replica);
// Not set if it is not the name of a replica.
std::optional<std::uint64_t> ReplicaOf(std::string_view name);
// "gpu-3". Other names are returned as they are.
std::string_view WithoutReplica(std::string_view name);

// What the node's slices offer.
struct Shares {
  std::set<std::string> by_memory;  // UUIDs of GPUs
  int most_replicas = kMaxDevices;  // of one device
};
// Adds conditions for what the settings ask for in vain.
Shares PlanShares(const resources::Inputs& in, bool server_drops_shares,
                  std::vector<Condition>& conditions);

// The MiB of a result that is a share of memory; 0 if it is not a share.
Result<std::uint64_t> MemoryOfShare(const report::DraResult& result);

}  // namespace ndp::dra
