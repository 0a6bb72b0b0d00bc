// Reads /proc/self/mountinfo line by line, because leaked mounts can make it tens of megabytes
// long. Any thread.
#pragma once

#include <functional>
#include <string_view>

#include "os/host_fs.h"

namespace ndp::os {

// Calls `visit` for each mount of this process, in the kernel's order, and never if the table
// cannot be opened. The views are valid only during the call.
void ForEachMount(
    const HostFs& host,
    const std::function<void(std::string_view mount_point, std::string_view line)>& visit);

}  // namespace ndp::os
