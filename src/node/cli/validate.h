// What `ndp config validate` can know without a node: why a node that uses a file would refuse it.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "config/load.h"

namespace ndp::cli {

// "config", "mig-layouts" or "fences".
std::string GuessFileKind(std::string_view text);

// Checks all layouts, because a label can choose any of them.
Status CheckLayoutsFile(std::string_view text);
Status CheckFencesFile(std::string_view text);

// Checks the files that a configuration names, if this machine has them. Returns warnings.
Result<std::vector<std::string>> CheckNamedFiles(const config::Loaded& loaded);
// The same, and what a node checks only when it knows its GPUs.
Result<std::vector<std::string>> CheckForAnyNode(const config::Loaded& loaded);

}  // namespace ndp::cli
