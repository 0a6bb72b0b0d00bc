// Applies the section `devices` of the configuration.
#pragma once

#include <string>
#include <vector>

#include "config/settings.h"
#include "inventory/machine_state.h"

namespace ndp::inventory {

// Sets Gpu::excluded of every GPU.
void ApplySelection(const config::Devices& devices, MachineState& machine);

// A warning for each selector that matches no GPU.
std::vector<std::string> UnusedSelectors(const config::Devices& devices,
                                         const MachineState& machine);

}  // namespace ndp::inventory
