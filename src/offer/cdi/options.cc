#include "cdi/options.h"

#include <sys/utsname.h>

#include <cstdlib>

#include "base/path.h"
#include "base/text.h"

namespace ndp::cdi {
namespace {

std::vector<std::string> ListFrom(const char* variable) {
  const char* text = std::getenv(variable);
  if (text == nullptr || *text == '\0') return {};
  const std::vector<std::string_view> parts = Split(text, ':');
  return {parts.begin(), parts.end()};
}

}  // namespace

Environment ProcessEnvironment() {
  Environment environment{.path = ListFrom("PATH"), .data_dirs = ListFrom("XDG_DATA_DIRS")};
  if (environment.data_dirs.empty()) environment.data_dirs = {"/usr/local/share", "/usr/share"};
  utsname names{};
  if (uname(&names) == 0) environment.kernel_release = static_cast<const char*>(names.release);
  return environment;
}

CdiOptions OptionsFrom(const config::Settings& settings) {
  const config::Common& common = settings.common;
  const config::Plugin& plugin = settings.plugin;
  const bool by_index = plugin.device_id_strategy == config::DeviceIdStrategy::kIndex;
  return {.naming = by_index ? Naming::kIndex : Naming::kUuid,
          .tegra_by_id = true,
          .driver_root = common.driver_root,
          .dev_root = common.dev_root,
          .explicit_host_paths =
              CleanPath(common.driver_root_ctr_path) != CleanPath(common.driver_root),
          .hook_path = settings.cdi.hook_path,
          .disabled_hooks = settings.cdi.disabled_hooks,
          .features = settings.cdi.features,
          .gds = plugin.gds_enabled,
          .mofed = plugin.mofed_enabled,
          .gdrcopy = plugin.gdrcopy_enabled,
          .imex_channels = settings.imex.channel_ids,
          .environment = ProcessEnvironment()};
}

}  // namespace ndp::cdi
