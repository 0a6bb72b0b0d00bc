// The processes that use GPUs through MPS. They belong to tenants, so we learn about them only from
// the kernel's own files. Never open a path below a client's root: its links resolve in ours.
#pragma once

#include <span>
#include <string>
#include <string_view>

#include "os/host_fs.h"

namespace ndp::mps {

// "2 clients: 4711 (pod UID), 4712 (pod unknown)". Other tenants read this in their events, so it
// has no names. It must end a message; see WithoutUnsafeClients. `proc` is a /proc.
std::string DescribeClients(std::span<const std::string> pids,
                            const os::HostFs& proc = os::HostFs("/proc"));

// Cuts a message after its first "N client(s)", unless DescribeClients can have written the rest.
// Releases up to 0.12 have put text there that a pod could choose, including files of the node.
std::string WithoutUnsafeClients(std::string_view message);

}  // namespace ndp::mps
