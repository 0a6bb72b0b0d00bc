// The commands of `ndp-kube` that run on a node. See args::Command.
#pragma once

#include <string>
#include <vector>

namespace ndp::agent {

int RunAgent(const std::string& name, const std::vector<std::string>& args);
int RunConfigManager(const std::string& name, const std::vector<std::string>& args);
int RunGpuFinder(const std::string& name, const std::vector<std::string>& args);
int RunFeatureDiscovery(const std::string& name, const std::vector<std::string>& args);

}  // namespace ndp::agent
