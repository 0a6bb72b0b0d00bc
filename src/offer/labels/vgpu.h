// Virtual GPUs: what their hypervisor says in the PCI configuration space. Pure, any thread.
#pragma once

#include <optional>
#include <string>
#include <string_view>

namespace ndp::labels {

struct VgpuHost {
  std::string driver_version;  // "460.16"; empty if unknown
  std::string driver_branch;   // "r460_00"
  bool operator==(const VgpuHost&) const = default;
};

// Nullopt if the device is not a virtual GPU.
std::optional<VgpuHost> FindVgpuHost(std::string_view pci_config);

}  // namespace ndp::labels
