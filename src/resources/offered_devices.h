// Which devices the node offers under which name, before they are shared: applies the MIG strategy
// and the names that the configuration gives. Pure, any thread.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "config/settings.h"
#include "inventory/machine_state.h"
#include "resources/resources.h"

namespace ndp::resources {

using DevicesByResource = std::map<std::string, std::vector<Device>>;  // each by index

// Adds to `out` what is not offered and what is wrong.
DevicesByResource OfferDevices(const config::Settings& settings,
                               const inventory::MachineState& machine, Resources& out);

}  // namespace ndp::resources
