// Which devices the node offers under which name, before they are shared: applies the MIG strategy
// and the names that the configuration gives. Pure, any thread.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "resources/resources.h"

namespace ndp::resources {

using DevicesByResource = std::map<std::string, std::vector<Device>>;  // each by index

// Adds to `out` what is not offered and what is wrong.
DevicesByResource OfferDevices(const config::Settings& settings,
                               const inventory::MachineState& machine, Resources& out);

// The strategy `single` needs one kind of device, so that no pod gets the wrong size. This compares
// them again, without the devices that `conditions` withhold for trouble of their own GPU. Returns
// whether `out` has changed.
bool CompareMigLayouts(const config::Settings& settings, const inventory::MachineState& machine,
                       const Conditions& conditions, Resources& out);

}  // namespace ndp::resources
