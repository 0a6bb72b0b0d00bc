// Applies the section `devices` of the configuration.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "config/settings.h"
#include "inventory/machine_state.h"

namespace ndp::inventory {

// Sets Gpu::excluded of every GPU.
void ApplySelection(const config::Devices& devices, MachineState& machine);

// Whether a GPU of which only the index is known is certainly excluded.
bool ExcludesIndex(const config::Devices& devices, unsigned index);

// A warning for each selector that matches no GPU.
std::vector<std::string> UnusedSelectors(const config::Devices& devices,
                                         const MachineState& machine);

// For commands that change a GPU. An error if `name` is an index that may mean another GPU: the
// next GPU takes the index of a missing one.
Status CheckNameIsClear(const MachineState& machine, std::string_view name);

}  // namespace ndp::inventory
