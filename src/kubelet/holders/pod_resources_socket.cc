#include "holders/pod_resources_socket.h"

#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/text.h"
#include "nvml/driver_root.h"
#include "os/unix_socket.h"

namespace ndp::holders {
namespace {

constexpr const char* kPodResourcesSocket = "pod-resources/kubelet.sock";

// The kubelet mounts the volumes of pods at ROOT-DIR/pods/UID/volumes/kubernetes.io~TYPE/NAME.
std::set<std::string> KubeletDirectoriesIn(std::string_view mountinfo) {
  constexpr std::size_t kMountPoint = 4;
  std::set<std::string> directories;
  for (const std::string_view line : Split(mountinfo, '\n')) {
    const std::vector<std::string_view> fields = Split(line, ' ');
    if (fields.size() <= kMountPoint) continue;
    const std::size_t volumes = fields[kMountPoint].find("/volumes/kubernetes.io~");
    if (volumes == std::string_view::npos) continue;
    const auto pods = std::filesystem::path(fields[kMountPoint].substr(0, volumes)).parent_path();
    if (pods.filename() == "pods") directories.insert(pods.parent_path().string());
  }
  return directories;
}

bool AcceptsConnections(const std::filesystem::path& socket) {
  return os::SomebodyListens(os::ConnectUnix(socket));
}

}  // namespace

std::filesystem::path FindPodResourcesSocket(const config::Settings& settings,
                                             const os::HostFs& files) {
  const std::filesystem::path usual =
      std::filesystem::path(settings.plugin.socket_dir).parent_path();
  const std::filesystem::path k0s = usual.parent_path() / "k0s/kubelet";
  // The GPU Operator has the node's / at /host.
  for (const std::string& mount :
       {std::string("/"), std::string("/host"), settings.common.driver_root_ctr_path,
        settings.common.host_root}) {
    const os::HostFs node(files.Path(mount));
    for (const std::filesystem::path& directory : {usual, k0s}) {
      // Absolute links, such as that of MicroK8s, stay below the mount.
      const auto socket = nvml::DriverRoot(node).Locate((directory / kPodResourcesSocket).string());
      if (socket && AcceptsConnections(*socket)) return *socket;
    }
  }
  // A kubelet with another --root-dir keeps the usual plugin directory. Any other plugin directory
  // belongs to a second kubelet, which the mounts do not tell from the first.
  if (settings.plugin.socket_dir == config::Plugin().socket_dir) {
    const std::string mounts = files.Read("/proc/self/mountinfo").value_or("");
    for (const std::string& directory : KubeletDirectoriesIn(mounts)) {
      std::filesystem::path socket = files.Path(directory) / kPodResourcesSocket;
      if (AcceptsConnections(socket)) return socket;
    }
  }
  return files.Path(usual.string()) / kPodResourcesSocket;
}

}  // namespace ndp::holders
