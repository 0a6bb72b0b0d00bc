// Finds the driver root and the device root, for all programs that read the node. Any thread.
#pragma once

#include "config/load.h"

namespace ndp::driver {

// For config::Inputs::adjust. If the node's / is at --driver-root-ctr-path, the driver can be in a
// directory below it; see nvml::FindDriverDirectory. The device nodes are in the driver root if
// that has a dev, and otherwise in the node's. No other directory replaces a root that is set.
void FindRoots(config::Loaded& loaded);

}  // namespace ndp::driver
