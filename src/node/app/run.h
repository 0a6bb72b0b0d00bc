// `ndp device-plugin`, after its command line has been read.
#pragma once

#include <string>

#include "config/load.h"

namespace ndp::app {

// Ends the process when the program ends. Returns only if it cannot start: kInvalidArgument for a
// wrong flag, variable or configuration file.
Error RunDevicePlugin(const config::Inputs& inputs, const std::string& version);
// The same as a service of the host.
Error RunService(const config::Inputs& inputs, const std::string& version);

}  // namespace ndp::app
