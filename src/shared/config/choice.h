// Which of several configurations a node gets.
#pragma once

#include <filesystem>
#include <optional>
#include <string>

#include "base/result.h"
#include "config/settings.h"

namespace ndp::config {

// The file for a node whose label has this value; empty: the node has no label. /dev/null means no
// configuration. A file that the label or --default-config names may be missing.
Result<std::filesystem::path> ChooseConfig(const ConfigManager& options, const std::string& label);

// The default file if it is also the only one, so that no label could choose another. Nullopt
// otherwise, and if the directory cannot be read.
std::optional<std::filesystem::path> OnlyConfig(const ConfigManager& options);

// The agent's link to OnlyConfig. A node without a saved configuration uses it while the agent
// cannot reach the API server.
std::string OnlyConfigLink(const Settings& settings);

}  // namespace ndp::config
