// The GPUs of this node, from what the driver and the host's files say. Everything else (resources,
// CDI files, status) reads this and never calls NVML.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/conditions.h"
#include "nvml/driver.h"

namespace ndp::inventory {

enum class Platform { kUnknown, kNvml, kTegra, kWsl };
std::string_view PlatformName(Platform platform);  // "nvml"

bool InFabric(const std::optional<nvml::Fabric>& fabric);

// What NVML reports of a MIG device, and what we derive from it.
struct MigDevice : nvml::MigDevice {
  std::string profile;  // "1g.10gb", "1c.2g.20gb", "1g.10gb+me"; empty if unknown
  // Container paths: the GPU, the GPU instance's capability, the compute instance's capability.
  std::vector<std::string> device_nodes;
  std::string trouble;  // why it cannot be handed out; empty if it can
  bool operator==(const MigDevice&) const = default;
};

// What NVML reports of a GPU, and what we derive from it.
struct Gpu : nvml::Gpu {
  std::optional<int> numa_node;
  std::vector<std::string> device_nodes;  // container paths: {"/dev/nvidia3"}; empty: minor unknown
  std::vector<MigDevice> mig;             // by slot; empty unless in MIG mode
  // Those of all instances that it can have, if it has `mig_setup` and NVML may not make nodes.
  std::vector<std::string> required_mig_nodes;
  bool present = true;   // false: missing; the other fields are as last seen
  std::string excluded;  // why the configuration excludes it; empty if it does not
  // Set if the index has changed since the GPU was first seen. The configuration means that first
  // index: otherwise [7] would be another GPU when GPU 3 goes.
  std::optional<unsigned> first_index;
  bool uses_system_memory = false;  // it has none of its own, as a GB10
  bool vgpu = false;                // a virtual GPU, whose MIG mode only the host can change
  bool degraded = false;            // it works, but worse than it should
  bool programs_died = false;       // with XIDs, a short time ago
  // Polls set these two. Whether they matter depends on how the GPU is used.
  std::optional<int> compute_mode;   // as nvml::HealthSample
  bool needs_imex_recovery = false;  // the node's IMEX domain has failed

  std::string model() const { return name.value_or(""); }
  unsigned configured_index() const { return first_index.value_or(index); }
  bool mig_enabled() const { return mig_mode && mig_mode->current; }
  bool before_volta() const { return compute_capability && compute_capability->first < 7; }
  // The GPU itself, or one of its MIG devices.
  bool Has(std::string_view uuid) const;
  Target TargetOf(std::string_view uuid) const;
  bool operator==(const Gpu&) const = default;
};

// The driver counts this GPU but cannot read it.
struct UnreadableGpu {
  unsigned index = 0;
  std::string reason;
  bool lost = false;    // the driver says that it has fallen off the bus
  bool denied = false;  // this process may not access it
  bool operator==(const UnreadableGpu&) const = default;
};

// How GPUs are connected.
struct Links {
  struct Pair {
    int ancestor = 50;     // NVML's topology level: 0 (same board) to 50 (across NUMA nodes)
    unsigned nvlinks = 0;  // between the two; through NVSwitch the smaller link count of the two
    bool had_nvlinks = false;  // when they were read before
    bool operator==(const Pair&) const = default;
  };
  std::map<std::pair<std::string, std::string>, Pair> pairs;  // by UUIDs, in both orders
  std::map<std::string, std::size_t> up;                      // the number of NVLinks of each GPU
  bool operator==(const Links&) const = default;
};

struct MachineState {
  Platform platform = Platform::kUnknown;
  nvml::DriverInfo driver;
  std::vector<Gpu> gpus;  // by index; a missing GPU keeps its place
  std::vector<UnreadableGpu> unreadable;
  std::set<std::string> unlisted;  // PCI addresses of GPUs that are on the bus, but not in `gpus`
  std::set<std::string> passed_through;  // of GPUs that another driver has, such as vfio-pci
  bool has_nvswitch = false;
  // NVIDIA's device nodes that exist, as container paths.
  std::set<std::string, std::less<>> device_nodes;
  // False if GPUs came or went since the last full scan. Then an index may mean another GPU.
  bool indices_valid = true;
  std::shared_ptr<const Links> links;  // null until read

  const Gpu* FindUuid(std::string_view uuid) const;  // also by the UUID of a MIG device
  const Gpu* FindIndex(std::uint64_t index) const;
  const Gpu* FindPci(std::string_view pci_bus_id) const;
  // `name` is a UUID (also of a MIG device), an index or a PCI address.
  const Gpu* Find(std::string_view name) const;
  bool operator==(const MachineState&) const = default;
};

}  // namespace ndp::inventory
