// `kubectl ndp`. See args::Command.
#pragma once

#include <string>
#include <vector>

namespace ndp::kubectl {

int RunKubectl(const std::string& name, const std::vector<std::string>& args);

}  // namespace ndp::kubectl
