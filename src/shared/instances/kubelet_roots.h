// Where the kubelet's directories are. Its directory for device plugins stays in /var/lib/kubelet,
// but all others follow its --root-dir. Any thread.
#pragma once

#include <filesystem>
#include <vector>

#include "os/host_fs.h"

namespace ndp::instances {

inline constexpr char kUsualPluginDirectory[] = "/var/lib/kubelet/device-plugins";
// Below the kubelet's root.
inline constexpr char kPodResourcesSocket[] = "pod-resources/kubelet.sock";

// The roots that a kubelet with this directory for device plugins may have: the one above it, and
// that of k0s.
std::vector<std::filesystem::path> UsualKubeletRoots(const std::filesystem::path& plugins);
// Those in which a kubelet has mounted the volumes of pods. `files`: the root of this process.
std::vector<std::filesystem::path> KubeletRootsInMounts(const std::filesystem::path& plugins,
                                                        const os::HostFs& files);

// The kubelet's plugins_registry. It may not exist: the chart mounts it only for DRA. Without it,
// no DRA driver can be seen. This tries no socket.
std::filesystem::path RegistryOf(const std::filesystem::path& plugins,
                                 const os::HostFs& files = os::HostFs());

}  // namespace ndp::instances
