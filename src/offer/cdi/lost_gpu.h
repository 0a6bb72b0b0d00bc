// NVIDIA's legacy hook asks every GPU before each container, and gives up if one fails. This keeps
// a lost GPU from stopping the pods of the others. Loop thread only.
#pragma once

#include <vector>

#include "base/conditions.h"
#include "cdi/delivery.h"
#include "inventory/machine_state.h"
#include "resources/inputs.h"

namespace ndp::cdi {

// Whether the driver answers for all GPUs of the node, also for those that are excluded.
enum class GpuAnswers {
  kAll,
  kInDoubt,  // a GPU is stalled or unreadable
  kOneIsLost,
};
GpuAnswers HowGpusAnswer(const inventory::MachineState& machine, const Conditions& conditions);

// Mounts in place of `usual`, if `auto` has chosen NVIDIA's runtime and the node lacks nothing for
// them. Otherwise `usual`. Reads the driver's files unless all GPUs answer.
Delivery AvoidLegacyHook(const resources::Inputs& in, Delivery usual, GpuAnswers answers);

// Withholds all devices if it is certain that no container starts with this delivery.
std::vector<Condition> CheckLegacyHook(const resources::Inputs& in, const Delivery& delivery,
                                       GpuAnswers answers);

}  // namespace ndp::cdi
