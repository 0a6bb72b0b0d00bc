#include "driver/injection.h"

#include <algorithm>
#include <map>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "base/text.h"
#include "config/load.h"
#include "os/mount_table.h"

namespace ndp::driver {
namespace {

// The type of the file system that is mounted at this path. A line is, for example,
// "36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw". The last mount counts.
std::string_view TypeAt(std::string_view mountinfo, std::string_view path) {
  std::string_view type;
  for (std::string_view line : Split(mountinfo, '\n')) {
    const std::vector<std::string_view> fields = Split(line, ' ');
    const auto dash = std::ranges::find(fields, "-");
    if (fields.size() < 5 || fields[4] != path || fields.end() - dash < 2) continue;
    type = *(dash + 1);
  }
  return type;
}

bool Under(const std::filesystem::path& path, const std::filesystem::path& directory) {
  const std::filesystem::path relative =
      path.lexically_normal().lexically_relative((directory / "").lexically_normal().parent_path());
  return !relative.empty() && *relative.begin() != "..";
}

bool NamesDriverLibrary(std::string_view text) {
  return text.contains("/libnvidia-ml.so") || text.contains("/libcuda.so");
}

struct MountsCache {
  Mutex mutex;
  std::map<std::filesystem::path, std::string> by_host_root NDP_GUARDED_BY(mutex);
};

MountsCache& CachedMounts() {
  static MountsCache cache;
  return cache;
}

}  // namespace

std::string ReadOwnMounts(const os::HostFs& host) {
  std::vector<std::string> lines;
  std::map<std::string, std::size_t> positions;  // leaked mounts pile up on a few mount points
  os::ForEachMount(host, [&](std::string_view path, std::string_view line) {
    if (path != "/" && path != "/dev" && path != "/dev/nvidiactl" && !NamesDriverLibrary(path)) {
      return;
    }
    const auto [known, is_new] = positions.try_emplace(std::string(path), lines.size());
    if (is_new) lines.emplace_back();
    lines[known->second] = line;
  });
  std::string mounts = Join(lines, "\n");
  MountsCache& cache = CachedMounts();
  const MutexLock lock(cache.mutex);
  cache.by_host_root[host.root()] = mounts;
  return mounts;
}

std::string LastOwnMounts(const os::HostFs& host) {
  {
    MountsCache& cache = CachedMounts();
    const MutexLock lock(cache.mutex);
    const auto last = cache.by_host_root.find(host.root());
    if (last != cache.by_host_root.end()) return last->second;
  }
  return ReadOwnMounts(host);
}

bool IsContainer(const ContainerSigns& signs) {
  const std::string_view type = TypeAt(signs.mountinfo, "/");
  const bool on_overlay = type.ends_with("overlay") || type.ends_with("overlayfs");
  if (signs.has_host_root) return on_overlay;
  // The root of Fedora CoreOS is an overlay, and that of a pod on ZFS or btrfs is not.
  return !signs.has_systemd && (signs.has_kubernetes_variable || on_overlay);
}

bool RunsInContainer(const os::HostFs& host) {
  const std::string mounts = LastOwnMounts(host);
  return IsContainer(
      {.mountinfo = mounts,
       .has_host_root = host.root() != "/",
       .has_systemd = host.IsDirectory("/run/systemd/system"),
       .has_kubernetes_variable = config::ProcessEnv("KUBERNETES_SERVICE_HOST").has_value()});
}

// The host's /dev is a devtmpfs. That of a container is a tmpfs, which is filled only once.
bool IsHostDevMount(std::string_view mountinfo, std::string_view path) {
  return TypeAt(mountinfo, path) == "devtmpfs";
}

bool DriverIsInjected(const InjectionInputs& in) {
  if (!in.in_container) return false;
  const bool host_library = in.driver_root != "/" && Under(in.library, in.driver_root);
  const bool host_devices = in.devices_root != "/" || IsHostDevMount(in.mountinfo, "/dev");
  return !host_library || !host_devices;
}

std::string InjectedLibrary(std::string_view mountinfo,
                            std::span<const std::filesystem::path> host_directories) {
  std::string cuda;  // a Jetson may have no NVML
  for (std::string_view line : Split(mountinfo, '\n')) {
    if (!NamesDriverLibrary(line)) continue;
    const std::vector<std::string_view> fields = Split(line, ' ');
    if (fields.size() < 5) continue;
    const std::filesystem::path place = fields[4];
    const bool hosts = std::ranges::any_of(host_directories, [&place](const auto& directory) {
      return directory != "/" && Under(place, directory);
    });
    const std::string name = hosts ? "" : place.filename();
    if (name.starts_with("libnvidia-ml.so")) return place.string();
    if (name.starts_with("libcuda.so")) cuda = place.string();
  }
  return cuda;
}

}  // namespace ndp::driver
