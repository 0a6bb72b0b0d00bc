// For `ndp cdi generate`: the specification of this machine's GPUs, asked of the driver now.
#pragma once

#include <string>
#include <vector>

#include "base/result.h"
#include "cdi/build.h"
#include "cdi/options.h"

namespace ndp::cdi {

struct GenerateOptions {
  GenerateOptions() {
    cdi.vendor = "nvidia.com";
    cdi.naming = Naming::kIndex;
    cdi.hook_path = "/usr/bin/nvidia-cdi-hook";
    cdi.dev_root.clear();
  }

  CdiOptions cdi;           // an empty dev_root means driver::DefaultDevRoot
  std::string driver_root;  // where this process sees it; empty: where the host has it
  std::string host_root = "/";
  bool no_all_device = false;
  std::vector<std::string> disabled_hooks;  // "all" disables all
};

// Blocks until the driver has answered. kNotFound if there is no driver.
Result<Built> GenerateSpec(GenerateOptions options);

}  // namespace ndp::cdi
