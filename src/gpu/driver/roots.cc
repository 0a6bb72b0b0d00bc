#include "driver/roots.h"

#include <optional>
#include <string>
#include <string_view>

#include "base/path.h"
#include "driver/injection.h"
#include "nvml/driver_root.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"

namespace ndp::driver {
namespace {

bool IsSet(const config::Loaded& loaded, std::string_view id) {
  const auto origin = loaded.origins.find(id);
  return origin != loaded.origins.end() && origin->second.source != config::Source::kDefault;
}

}  // namespace

void FindRoots(config::Loaded& loaded) {
  config::Common& common = loaded.settings.common;
  // A configuration file can name a root, but the chart then still mounts the node's /.
  const auto directory = nvml::FindDriverDirectory(
      os::HostFs(common.driver_root_ctr_path), os::HostFs(common.host_root),
      IsSet(loaded, "driver-root") ? std::optional(common.driver_root) : std::nullopt);
  // A driver container that starts later brings its own dev.
  if (!directory) return;
  if (*directory != "/") {
    common.driver_root = *directory;
    common.driver_root_ctr_path = JoinPath(common.driver_root_ctr_path, *directory);
  }
  if (IsSet(loaded, "dev-root")) return;
  common.dev_root = DefaultDevRoot(common.driver_root, os::HostFs(common.driver_root_ctr_path));
}

bool HasDeviceNodes(const os::HostFs& root) {
  return root.IsDirectory("/dev") && !root.Devices("/dev", "").empty();
}

std::string DefaultDevRoot(std::string_view driver_root, const os::HostFs& driver) {
  const std::string root = CleanPath(driver_root);
  return root != "/" && HasDeviceNodes(driver) ? root : "/";
}

os::HostFs DevicesRoot(std::string_view driver_root, std::string_view dev_root,
                       const os::HostFs& driver, const os::HostFs& host) {
  const std::string wanted = CleanPath(dev_root);
  if (wanted == CleanPath(driver_root)) return driver.IsDirectory("/dev") ? driver : host;
  const auto place = wanted == "/" ? host.root() : nvml::DriverRoot(host).Locate(wanted);
  const bool is_visible = place && os::HostFs(*place).IsDirectory("/dev");
  if (!HasDeviceNodes(driver)) return is_visible ? os::HostFs(*place) : host;
  // Unless the node's /dev is mounted, a container has at most a copy from the time of its start.
  const bool is_copy =
      place == "/" && RunsInContainer(host) && !IsHostDevMount(LastOwnMounts(host), "/dev");
  return is_visible && !is_copy ? os::HostFs(*place) : driver;
}

os::HostFs DevicesRoot(const config::Common& common) {
  return DevicesRoot(common.driver_root, common.dev_root, os::HostFs(common.driver_root_ctr_path),
                     os::HostFs(common.host_root));
}

}  // namespace ndp::driver
