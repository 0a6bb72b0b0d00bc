// Finds the socket of the kubelet's pod resources API, and the root that it is in. Any thread.
//
// The pods of the GPU Operator and of NVIDIA's chart have no mount for it, but they may have the
// node's / somewhere.
#pragma once

#include <filesystem>
#include <optional>

#include "config/settings.h"
#include "os/host_fs.h"

namespace ndp::holders {

// The first socket that accepts a connection; else the one beside the plugin directory. `files`:
// the root of this process.
std::filesystem::path FindPodResourcesSocket(const config::Settings& settings,
                                             const os::HostFs& files = os::HostFs());

// The whole root of the kubelet that has this socket. Not set if this process sees only parts of
// it.
std::optional<std::filesystem::path> FindKubeletRoot(const config::Settings& settings,
                                                     const std::filesystem::path& socket,
                                                     const os::HostFs& files = os::HostFs());

}  // namespace ndp::holders
