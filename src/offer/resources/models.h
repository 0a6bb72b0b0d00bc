// Which GPUs are alike for a pod: those with the same name and size. Pure, any thread.
#pragma once

#include <vector>

#include "base/conditions.h"
#include "inventory/machine_state.h"
#include "resources/resources.h"

namespace ndp::resources {

// The position of the machine's first GPU that is like `gpu`.
int ModelOf(const inventory::Gpu& gpu, const inventory::MachineState& machine);

// Warns if a pod that asks for the resource can get GPUs that are not alike.
void CheckModels(const Resource& resource, const inventory::MachineState& machine,
                 std::vector<Condition>& conditions);

}  // namespace ndp::resources
