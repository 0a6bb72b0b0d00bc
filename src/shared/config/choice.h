// Which of several configurations a node gets.
#pragma once

#include <filesystem>
#include <string>

#include "base/result.h"
#include "config/settings.h"

namespace ndp::config {

// The file for a node whose label has this value; empty: the node has no label. /dev/null means no
// configuration. A file that the label or --default-config names may be missing.
Result<std::filesystem::path> ChooseConfig(const ConfigManager& options, const std::string& label);

}  // namespace ndp::config
