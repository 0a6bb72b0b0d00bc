// Reads how GPUs are connected. This can take minutes.
#pragma once

#include <string>
#include <vector>

#include "inventory/machine_state.h"
#include "nvml/driver.h"

namespace ndp::inventory {

struct LinkTarget {
  std::string uuid;
  std::string pci_bus_id;
  bool operator==(const LinkTarget&) const = default;
};

// What the driver reports of one GPU.
struct GpuLinks {
  // The topology level to each target. -1: unknown, or the target comes before this GPU.
  std::vector<int> ancestors;
  std::vector<nvml::NvLink> nvlinks;  // active ones
  bool failed = false;                // the GPU did not answer, so it is not in Links::up
};

// Blocks on the driver. `self` is the position of the GPU in `targets`.
GpuLinks ReadGpuLinks(nvml::Driver& driver, const std::vector<LinkTarget>& targets,
                      std::size_t self);

// If the two ends of a pair report different counts, the smaller one counts, and there is a
// warning. NVSwitches connect all their GPUs with each other.
Links BuildLinks(const std::vector<LinkTarget>& targets, const std::vector<GpuLinks>& links,
                 std::vector<std::string>* warnings);

}  // namespace ndp::inventory
