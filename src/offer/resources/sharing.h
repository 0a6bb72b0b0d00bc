// Applies the `sharing` section of the configuration to the devices of a node. Pure, any thread.
#pragma once

#include "base/result.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "resources/build.h"
#include "resources/offered_devices.h"
#include "resources/resources.h"

namespace ndp::resources {

// Makes `out.resources` of the offered devices. Each device goes to at most one entry of the
// section: first to lists that name it, then to counts, which take the lowest indices that are
// left, and then to an entry for all devices.
Status ShareDevices(const config::Sharing& sharing, const inventory::MachineState& machine,
                    const BuildContext& context, DevicesByResource offered, Resources& out);

}  // namespace ndp::resources
