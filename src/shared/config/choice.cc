#include "config/choice.h"

#include <fmt/format.h>

#include <algorithm>

#include "os/host_fs.h"

namespace ndp::config {
namespace {

Result<std::vector<std::string>> ConfigNames(const std::filesystem::path& directory) {
  const os::HostFs files(directory);
  NDP_TRY(std::vector<std::string> names, files.List("/"));
  // A ConfigMap's volume has its real files in directories with such names.
  std::erase_if(names, [&files](const std::string& name) {
    return name.starts_with("..") || files.IsDirectory(name);
  });
  return names;
}

}  // namespace

Result<std::filesystem::path> ChooseConfig(const ConfigManager& options, const std::string& label) {
  const std::filesystem::path directory = options.config_file_srcdir;
  if (!label.empty()) return directory / label;
  if (!options.default_config.empty()) return directory / options.default_config;
  NDP_TRY(const std::vector<std::string> names, ConfigNames(directory));
  for (const FallbackStrategy strategy : options.fallback_strategies) {
    if (strategy == FallbackStrategy::kEmpty) return "/dev/null";
    if (strategy == FallbackStrategy::kSingle && names.size() == 1) return directory / names[0];
    if (strategy == FallbackStrategy::kNamed && std::ranges::binary_search(names, "default")) {
      return directory / "default";
    }
  }
  return Error(Code::kNotFound,
               fmt::format("the node has no label {}, and neither --default-config nor "
                           "--fallback-strategies gives a file in {}",
                           options.node_label, directory.string()));
}

std::optional<std::filesystem::path> OnlyConfig(const ConfigManager& options) {
  const std::filesystem::path directory = options.config_file_srcdir;
  const auto names = ConfigNames(directory);
  const auto file = ChooseConfig(options, "");
  if (!names.ok() || !file.ok() || names->size() != 1) return std::nullopt;
  return *file == directory / names->front() ? std::optional(*file) : std::nullopt;
}

std::string OnlyConfigLink(const Settings& settings) {
  return settings.cluster.agent_dir + "/only.yaml";
}

}  // namespace ndp::config
