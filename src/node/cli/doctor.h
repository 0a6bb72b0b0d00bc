// `ndp doctor`: checks the driver, device nodes, kubelet, container runtime, configuration and
// plugin of a node. Also works if the plugin does not run.
#pragma once

#include <string>
#include <vector>

#include "config/load.h"
#include "os/host_fs.h"

namespace ndp::cli {

struct Finding {
  enum class Level { kFine, kWarning, kFailure, kNotChecked };
  Level level = Level::kFine;
  std::string what;    // "device nodes"
  std::string text;    // "/dev/nvidia3 is missing"
  std::string remedy;  // empty if all is well
};

// `inputs`: those of the plugin. Asks the driver, and waits for it at most 10 s.
std::vector<Finding> Examine(const config::Inputs& inputs);

// One line each, with the remedy below it.
std::string FindingsText(const std::vector<Finding>& findings, bool colour);

// The processes that have a device node open, as "python3 (4711)". In a container that does not see
// the host's processes, it says so. `roots`: where the host's /proc may be.
std::string UsersOfNode(const std::string& node,
                        const std::vector<os::HostFs>& roots = {
                            os::HostFs(config::Common().driver_root_ctr_path), os::HostFs("/")});

// Whether standard output is a terminal that is not dumb, and NO_COLOR is not set.
bool UsesColour();

}  // namespace ndp::cli
