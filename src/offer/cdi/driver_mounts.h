// The driver as plain mounts, for the strategy driver-mounts. One thread.
#pragma once

#include <vector>

#include "cdi/devices.h"
#include "cdi/discovery.h"

namespace ndp::cdi {

// What a CDI device contains besides the GPU's own nodes, without hooks: each library is mounted
// under every name that programs use to open it.
Result<std::vector<Mount>> DiscoverMounts(const Discovery& discovery,
                                          const inventory::MachineState& machine,
                                          const ExtraClasses& extras);

}  // namespace ndp::cdi
