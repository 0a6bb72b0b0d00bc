// Reads /proc/driver/nvidia-caps/mig-minors: the device node for each MIG instance.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "os/host_fs.h"

namespace ndp::inventory {

// By "gpu1/gi2/access", where 1 is the minor number of the GPU, not its index.
using MigMinors = std::map<std::string, unsigned>;

// Lines are "gpu<G>/gi<I>/access 3", "gpu<G>/gi<I>/ci<C>/access 4", "config 1" and "monitor 2".
// Other lines are left out and added to `bad_lines`.
MigMinors ParseMigMinors(std::string_view text, std::vector<std::string>* bad_lines = nullptr);

// Empty if there is no such file, because the driver does not support MIG.
Result<MigMinors> ReadMigMinors(const os::HostFs& host);

}  // namespace ndp::inventory
