#include "holders/pod_resources_socket.h"

#include <sys/stat.h>

#include <functional>
#include <string>
#include <system_error>

#include "instances/kubelet_roots.h"
#include "nvml/driver_root.h"
#include "os/unix_socket.h"

namespace ndp::holders {
namespace {

using instances::kPodResourcesSocket;

// Tries the places of the socket, the nearest first.
std::optional<std::filesystem::path> FindSocketThat(
    const std::function<bool(const std::filesystem::path&)>& fits, const config::Settings& settings,
    const os::HostFs& files) {
  const std::string& plugins = settings.plugin.socket_dir;
  // The GPU Operator has the node's / at /host.
  for (const std::string& mount :
       {std::string("/"), std::string("/host"), settings.common.driver_root_ctr_path,
        settings.common.host_root}) {
    const os::HostFs node(files.Path(mount));
    for (const std::filesystem::path& root : instances::UsualKubeletRoots(plugins)) {
      // Absolute links, such as that of MicroK8s, stay below the mount.
      auto socket = nvml::DriverRoot(node).Locate((root / kPodResourcesSocket).string());
      if (socket && fits(*socket)) return socket;
    }
  }
  for (const std::filesystem::path& root : instances::KubeletRootsInMounts(plugins, files)) {
    std::filesystem::path socket = files.Path(root.string()) / kPodResourcesSocket;
    if (fits(socket)) return socket;
  }
  return std::nullopt;
}

// std::filesystem::equivalent refuses sockets.
bool IsSameSocket(const std::filesystem::path& a, const std::filesystem::path& b) {
  struct stat one{}, other{};
  return stat(a.c_str(), &one) == 0 && stat(b.c_str(), &other) == 0 && one.st_dev == other.st_dev &&
         one.st_ino == other.st_ino;
}

}  // namespace

std::filesystem::path FindPodResourcesSocket(const config::Settings& settings,
                                             const os::HostFs& files) {
  const auto accepts = [](const std::filesystem::path& socket) {
    return os::SomebodyListens(os::ConnectUnix(socket));
  };
  const auto usual = instances::UsualKubeletRoots(settings.plugin.socket_dir).front();
  return FindSocketThat(accepts, settings, files)
      .value_or(files.Path(usual.string()) / kPodResourcesSocket);
}

std::optional<std::filesystem::path> FindKubeletRoot(const config::Settings& settings,
                                                     const std::filesystem::path& socket,
                                                     const os::HostFs& files) {
  const auto root_of = [](const std::filesystem::path& found) {
    return found.parent_path().parent_path();
  };
  const auto is_in_whole_root = [&](const std::filesystem::path& found) {
    std::error_code unknown;
    return IsSameSocket(found, socket) &&
           std::filesystem::is_directory(root_of(found) / "pods", unknown);
  };
  return FindSocketThat(is_in_whole_root, settings, files).transform(root_of);
}

}  // namespace ndp::holders
