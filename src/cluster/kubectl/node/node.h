// `kubectl ndp node NODE COMMAND...`: runs a command of ndp in that node's pod.
#pragma once

#include <string>
#include <vector>

#include "base/result.h"
#include "kubectl/access/cluster.h"
#include "kubectl/access/route.h"

namespace ndp::kubectl {

struct NodeCommand {
  // If the command line is one of `node`, moves COMMAND and all that follows it into `words`.
  void TakeFrom(std::vector<std::string>& args);
  // An error if the node's name is not valid, or the command is missing.
  Status Check() const;

  std::string node;
  std::vector<std::string> words;
};

// Becomes `kubectl exec`, so it returns only if it fails. An empty `name_space` means all.
Error RunOnNode(ApiRoute& route, Cluster& cluster, const std::string& name_space,
                const NodeCommand& command);

}  // namespace ndp::kubectl
