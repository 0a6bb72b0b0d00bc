// What `ndp config validate` can know without a node: why a node that uses a file would refuse it.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "config/chart_values.h"
#include "config/load.h"
#include "status/control_socket.h"

namespace ndp::cli {

// Fails if the text is a manifest that contains Helm values, and says where they are.
Status CheckIsNoRelease(std::string_view text);
// "config", "values", "mig-layouts" or "fences".
std::string GuessFileKind(const std::string& path, std::string_view text);
// Whether the name or the keys of a configuration are also those of Helm values.
bool MayBeValues(const std::string& path, std::string_view text);

// Checks each file of config.map with the variables that the chart would set.
Result<config::ChartValues> CheckValuesFile(const std::string& path, std::string_view text);
struct ValuesForNode {
  status::ControlRequest request;
  std::string note = {};  // which file the node would use, unless that is plain
};
// An error if the values have no plugin, or lack the file that the node's label names.
Result<ValuesForNode> ForThisNode(const std::string& path, const config::ChartValues& values);

// Checks all layouts, because a label can choose any of them.
Status CheckLayoutsFile(std::string_view text);
Status CheckFencesFile(std::string_view text);

// Checks the files that a configuration names, if this machine has them. Returns warnings.
Result<std::vector<std::string>> CheckNamedFiles(const config::Loaded& loaded);
// The same, and what a node checks only when it knows its GPUs.
Result<std::vector<std::string>> CheckForAnyNode(const config::Loaded& loaded);

}  // namespace ndp::cli
