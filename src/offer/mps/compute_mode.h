// With the compute mode "exclusive process", only the MPS server can use a GPU. Otherwise a client
// that does not find the daemon would use the GPU without limits.
#pragma once

#include <filesystem>
#include <set>
#include <string>

#include "base/result.h"
#include "nvml/driver.h"

namespace ndp::mps {

// Sets that mode for these GPUs (PCI bus IDs), and gives the default mode back to all others that
// it has changed before. `file` remembers them, in case the program is killed. GPUs without compute
// modes are left out. Blocks on the driver.
Status SetExclusive(nvml::Driver& driver, const std::filesystem::path& file,
                    const std::set<std::string>& gpus);

}  // namespace ndp::mps
