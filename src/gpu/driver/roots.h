// Finds the driver root and the device root, for all programs that read the node. Any thread.
#pragma once

#include <string>
#include <string_view>

#include "config/load.h"
#include "os/host_fs.h"

namespace ndp::driver {

// For config::Inputs::adjust. If the node's / is at --driver-root-ctr-path, the driver can be in a
// directory below it; see nvml::FindDriverDirectory. No other directory replaces a root that is
// set.
void FindRoots(config::Loaded& loaded);

// Whether a root has a dev with device nodes, as that of a driver container does. A directory with
// only the driver's files can have a dev too, as a mount point.
bool HasDeviceNodes(const os::HostFs& root);

// The device root on the host, unless one is set. `driver`: where this process sees `driver_root`.
std::string DefaultDevRoot(std::string_view driver_root, const os::HostFs& driver);

// The directory whose dev has the GPUs' device nodes, as this process sees it. That is `dev_root`.
// If this process cannot see that directory, it is another one that has the same nodes.
os::HostFs DevicesRoot(std::string_view driver_root, std::string_view dev_root,
                       const os::HostFs& driver, const os::HostFs& host);
os::HostFs DevicesRoot(const config::Common& common);

}  // namespace ndp::driver
