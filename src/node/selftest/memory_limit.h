// How much more of the host's memory this process may take.
#pragma once

#include <cstdint>
#include <optional>

#include "os/host_fs.h"

namespace ndp::selftest {

// The least that a limit of our cgroup or of one above it leaves, in bytes. Cached files do not
// count as used. Not set if no limit is found. `own` is the root filesystem of this process.
std::optional<std::uint64_t> MemoryBelowLimit(const os::HostFs& own);

}  // namespace ndp::selftest
