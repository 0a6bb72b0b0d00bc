// Works out which resources the node offers. Pure, any thread.
#pragma once

#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "resources/pair_scores.h"  // ScoresOf
#include "resources/resources.h"

namespace ndp::resources {

struct BuildContext {
  // True while a configuration is being loaded: it is refused if it contradicts the machine (an
  // unknown device, a device list that is too long). Later such a contradiction is a condition,
  // because the machine has changed and everything else must keep working.
  bool loading = false;
  // What was offered before; may be null. If a device list has grown too long, these devices stay.
  const Resources* former = nullptr;
  // False if the driver lacks the programs of MPS.
  bool mps_installed = true;
  // A MIG layout may still bring the devices that the configuration names.
  bool devices_change = false;
};

// kInvalidArgument names key path and line of what is wrong, and says what would be right.
Result<Resources> Build(const config::Settings& settings, const inventory::MachineState& machine,
                        const BuildContext& context);

// One of the `conditions` that together block all devices. Null if they leave a device, or if
// there is no device.
const Condition* BlockerOfAllDevices(const Resources& offered,
                                     const std::vector<Condition>& conditions);

}  // namespace ndp::resources
