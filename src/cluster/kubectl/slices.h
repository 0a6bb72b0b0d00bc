// A device of a ResourceSlice, and what claims have of it. Pure, any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "doc/value.h"

namespace ndp::kubectl {

// What this file reads of a device, as in Query::fields.
inline constexpr std::string_view kDeviceFields =
    "attributes: {type, resourceName, uuid, parentUUID, memoryEnforced}, taints: {effect, value}, "
    "consumesCounters: {counterSet}, allowMultipleAllocations, capacity";

// Of a quantity such as 10Gi. Nullopt if it is empty or negative. A huge one is cut down, so that
// sums do not overflow.
std::optional<std::int64_t> BytesOf(std::string_view quantity);
// So that a claim can use it: "10Gi", "12345Mi".
std::string QuantityText(std::int64_t bytes);

struct SliceDevice {
  std::string name;
  std::string resource;  // that ndp's configuration gives it; empty before Kubernetes 1.36
  // Hashes of its UUID, which replicas share, and of that of its GPU.
  std::size_t id = 0, gpu_id = 0;
  std::int64_t memory = 0, claimed_memory = 0;     // bytes
  std::int64_t least_memory = 0, memory_step = 0;  // the scheduler rounds a request up to them
  bool is_mig = false;
  bool tainted = false;
  bool held = false;   // it has a taint only because a pod from before a change has it
  bool exists = true;  // NVIDIA's driver can list all MIG devices that it could create
  bool claimed = false;
  bool shares_memory = false;
  std::optional<bool> enforces_memory = {};  // only ndp says it, for GPUs that share their memory

  // `result`: of a claim's allocation.
  void AddClaim(const doc::Value& result);
  std::int64_t free_memory() const { return memory - claimed_memory; }
  // What a request takes of `memory`; more than that if it can never have this device.
  std::int64_t MemoryFor(std::optional<std::int64_t> asked) const;
};

// `device`: an item of spec.devices, or its `basic` in v1beta1.
SliceDevice DeviceOf(std::string name, const doc::Value& device);

}  // namespace ndp::kubectl
