#include "os/selinux.h"

#include <sys/xattr.h>

#include <array>
#include <cerrno>
#include <string_view>

namespace ndp::os {

Status LabelForContainers(const HostFs& host, const std::filesystem::path& path) {
  constexpr char kAttribute[] = "security.selinux";
  constexpr char kLabel[] = "system_u:object_r:container_file_t:s0";
  if (!host.Exists("/sys/fs/selinux")) return {};
  // A confined process may not set a label, not even the same one.
  std::array<char, 256> now{};
  if (lgetxattr(path.c_str(), kAttribute, now.data(), now.size() - 1) > 0 &&
      std::string_view(now.data()).ends_with(":container_file_t:s0")) {
    return {};
  }
  if (lsetxattr(path.c_str(), kAttribute, kLabel, sizeof kLabel, 0) != 0 && errno != ENOTSUP) {
    return ErrnoError(errno, "set the SELinux label of " + path.string());
  }
  return {};
}

}  // namespace ndp::os
