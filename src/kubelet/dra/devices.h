// The node's devices as the scheduler sees them. Names, attributes, capacities and the keys of
// taints are those of NVIDIA's DRA driver, so that claims for it work. Pure, any thread.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "doc/value.h"
#include "dra/retained_devices.h"
#include "dra/shares.h"
#include "dra/state.h"
#include "inventory/machine_state.h"
#include "report/dra_files.h"
#include "resources/inputs.h"

namespace ndp::dra {

inline constexpr std::size_t kMaxAttributeSize = 64;

// Adds the GPUs that `known` lacks. A GPU gets its minor number at first. It keeps its number when
// minors or slots change, because a claim has only the name. A replacement inherits the number of
// its PCI address.
std::vector<GpuNumber> NumberGpus(const inventory::MachineState& machine,
                                  std::vector<GpuNumber> known);

// By UUID: "gpu-3", "gpu-3-mig-1g10gb-19-0". It also has devices that are not offered.
using DeviceNames = std::map<std::string, std::string, std::less<>>;
// `mig_names`: State::mig_names, for the MIG devices of GPUs that the driver no longer shows.
DeviceNames NameDevices(const inventory::MachineState& machine,
                        const std::vector<GpuNumber>& numbers,
                        const std::map<std::string, std::string>& mig_names = {});
// Empty if no device has the name. It may be that of a replica.
std::string UuidOf(const DeviceNames& names, std::string_view name);

struct SliceOptions {
  std::map<std::string, std::string> pcie_roots;  // by PCI address: "pci0000:00"
  // Classes find the devices for pods that ask for nvidia.com/gpu by the attribute resourceName. A
  // kubelet before 1.36 would start such a pod without its GPU.
  bool resource_names = false;
  bool harmless_taints = false;  // whether the API server knows the effect None
  Shares shares;
  std::set<std::string> enforced;        // the GPUs whose driver sets and keeps memory limits
  std::vector<Condition> evicting = {};  // their taints have the effect NoExecute
  RetainedDevices retained = {};
};

// The devices of a ResourceSlice, in the order in which the scheduler is to try them.
std::vector<doc::Value> SliceDevices(const resources::Inputs& in, const DeviceNames& names,
                                     const SliceOptions& options);

// A fault or fence that blocks the device, and whose taint is not among `tolerations`; null if
// there is none. Changes that are under way do not count: they wait for claims that are in flight.
const Condition* FindUntolerated(const Target& device, const Conditions& conditions,
                                 const std::vector<Condition>& evicting,
                                 const std::vector<report::DraToleration>& tolerations);

// For the status of pods.
struct DeviceHealth {
  enum class Kind { kUnknown, kHealthy, kUnhealthy };
  std::string pool, device;
  Kind kind = Kind::kUnknown;
  std::string message;
  bool operator==(const DeviceHealth&) const = default;
};
// `uuid`: empty if no device has the name now.
DeviceHealth HealthOf(std::string pool, std::string device, std::string_view uuid,
                      const resources::Inputs& in);

}  // namespace ndp::dra
