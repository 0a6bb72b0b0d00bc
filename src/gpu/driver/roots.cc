#include "driver/roots.h"

#include <optional>
#include <string>
#include <string_view>

#include "base/path.h"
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
  const bool has_dev = os::HostFs(common.driver_root_ctr_path).IsDirectory("/dev");
  common.dev_root = has_dev ? CleanPath(common.driver_root) : "/";
}

}  // namespace ndp::driver
