#include "instances/kubelet_roots.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <set>
#include <string>
#include <string_view>

#include "os/mount_table.h"

namespace ndp::instances {
namespace {

constexpr char kRegistry[] = "plugins_registry";

bool IsMountPoint(const std::filesystem::path& directory) {
  struct statx info{};
  constexpr unsigned kMountRoot = 0x2000;  // STATX_ATTR_MOUNT_ROOT, which older headers lack
  if (statx(AT_FDCWD, directory.c_str(), 0, 0, &info) == 0 &&
      (info.stx_attributes_mask & kMountRoot) != 0) {
    return (info.stx_attributes & kMountRoot) != 0;
  }
  // Linux before 5.8 has it only in the list of mounts.
  std::error_code missing;
  const std::string path = std::filesystem::canonical(directory, missing);
  bool is_mounted = false;
  os::ForEachMount(os::HostFs("/"), [&](std::string_view mount_point, std::string_view) {
    is_mounted = is_mounted || mount_point == path;
  });
  return is_mounted;
}

}  // namespace

std::vector<std::filesystem::path> UsualKubeletRoots(const std::filesystem::path& plugins) {
  // The path may end with a slash.
  const std::filesystem::path usual = (plugins / "").parent_path().parent_path();
  return {usual, usual.parent_path() / "k0s/kubelet"};
}

std::vector<std::filesystem::path> KubeletRootsInMounts(const std::filesystem::path& plugins,
                                                        const os::HostFs& files) {
  // Any other plugin directory belongs to a second kubelet, which the mounts do not tell from the
  // first.
  if (plugins / "" != std::filesystem::path(kUsualPluginDirectory) / "") return {};
  // A volume is at ROOT-DIR/pods/UID/volumes/kubernetes.io~TYPE/NAME.
  std::set<std::filesystem::path> roots;
  os::ForEachMount(files, [&roots](std::string_view mount_point, std::string_view) {
    const std::size_t volumes = mount_point.find("/volumes/kubernetes.io~");
    if (volumes == std::string_view::npos) return;
    const auto pods = std::filesystem::path(mount_point.substr(0, volumes)).parent_path();
    if (pods.filename() == "pods") roots.insert(pods.parent_path());
  });
  return {roots.begin(), roots.end()};
}

std::filesystem::path RegistryOf(const std::filesystem::path& plugins, const os::HostFs& files) {
  // Other programs create empty directories in the usual place, so the socket decides.
  const auto has_socket = [&files](const std::filesystem::path& root) {
    return files.Exists((root / kPodResourcesSocket).string());
  };
  const auto registry = [&files](const std::filesystem::path& root) {
    return files.root() == "/" ? root / kRegistry : files.Path((root / kRegistry).string());
  };
  const std::vector<std::filesystem::path> usual = UsualKubeletRoots(plugins);
  for (const std::filesystem::path& root : usual) {
    if (has_socket(root)) return registry(root);
  }
  // A pod must use the mounts that it was given, even if it can see the node's / too.
  if (!IsMountPoint(files.Path(plugins.string()))) {
    for (const std::filesystem::path& root : KubeletRootsInMounts(plugins, files)) {
      if (has_socket(root) && access(registry(root).c_str(), W_OK) == 0) return registry(root);
    }
  }
  // No kubelet runs yet.
  for (const std::filesystem::path& root : usual) {
    if (files.IsDirectory((root / kRegistry).string())) return registry(root);
  }
  return registry(usual.front());
}

}  // namespace ndp::instances
