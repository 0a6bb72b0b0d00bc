// Which resources the node offers, and with which devices: an immutable snapshot, made by Build
// (resources/build.h).
//
// A shared device is one entry with a number of replicas, not one entry per replica: 56,000 IDs as
// text take more memory than the whole program.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "config/settings.h"

namespace ndp::resources {

// What one share of a GPU may use under MPS.
struct MpsShare {
  std::uint64_t memory_mib = 0;  // 0: not limited, because the size of the GPU is unknown
  int percent = 100;             // of the compute units
  bool percent_is_configured = false;
  bool needs_all_units = false;  // with less than 100 percent, CUDA can compute wrong results
  bool operator==(const MpsShare&) const = default;
};

// A GPU or a MIG device of a resource.
struct Device {
  std::string uuid;
  std::string index;     // as people see it: "3", a MIG device "3:1"
  int gpu = 0;           // position of its GPU in MachineState::gpus, and so in the pair scores
  std::string gpu_uuid;  // of the GPU; of the parent for a MIG device

  // MIG devices only.
  std::optional<unsigned> gpu_instance, compute_instance;
  std::string profile;  // "1g.10gb"

  std::optional<int> numa_node;
  std::vector<std::string> device_nodes;  // container paths
  int replicas = 0;                       // 0: not shared; otherwise at least 2
  std::optional<MpsShare> mps;            // set if its replicas are clients of an MPS daemon
  std::uint64_t share_limit_mib = 0;      // memory of each time-sliced share; 0: not limited

  bool mig() const { return gpu_instance.has_value(); }
  bool shared() const { return replicas > 0; }
  // Its IDs in the device list are Id(0) to Id(ids() - 1).
  int ids() const { return shared() ? replicas : 1; }
  std::string Id(int n) const { return shared() ? uuid + "::" + std::to_string(n) : uuid; }
  // For conditions. An empty `resource` means any.
  Target target(std::string_view resource) const;

  bool operator==(const Device&) const = default;
};

// The kubelet ends the stream if a device list is longer.
inline constexpr std::size_t kMaxListBytes = std::size_t{4} << 20;

struct Resource {
  std::string name;  // "nvidia.com/gpu"
  config::SharingStrategy sharing = config::SharingStrategy::kNone;
  bool fail_requests_greater_than_one = false;
  std::vector<Device> devices;  // by GPU; IDs are listed in this order, and then by replica

  std::size_t ids() const;
  // The size of its device list on the wire when it is longest: with all devices Unhealthy.
  std::size_t list_bytes() const;

  bool operator==(const Resource&) const = default;
};

// A GPU or MIG device that is in no resource.
struct NotOffered {
  std::string index;
  std::string uuid;  // empty if the driver cannot read it
  std::string reason;
  bool operator==(const NotOffered&) const = default;
};

struct Resources {
  std::vector<Resource> resources;  // by name
  std::vector<NotOffered> not_offered;
  std::vector<Condition> conditions;  // for the source "resources"
  // With the MIG strategy single: the profile of the devices, or "" for whole GPUs. Not set if they
  // differ.
  std::optional<std::string> single_profile;

  const Resource* Find(std::string_view name) const;
  bool operator==(const Resources&) const = default;
};

}  // namespace ndp::resources
