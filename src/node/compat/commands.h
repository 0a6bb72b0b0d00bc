// Deprecated commands. See args::Command.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "report/node_report.h"

namespace ndp::compat {

int RunExamine(const std::string& name, const std::vector<std::string>& args);

// `ndp cdi list` and `ndp cdi validate`. Nullopt for other sub-commands.
std::optional<int> RunCdi(const std::string& name, const std::vector<std::string>& args);

// `ndp health [--json]`. Nullopt if there is a sub-command or --help; then --json is removed.
using AskNode = std::function<Result<report::NodeReport>(const std::string& kubelet_socket)>;
std::optional<int> RunHealth(const std::string& name, std::vector<std::string>& args,
                             const AskNode& ask);

}  // namespace ndp::compat
