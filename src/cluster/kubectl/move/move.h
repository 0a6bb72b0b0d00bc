// `kubectl ndp move`: reads what move_check.h and move_step.h need, and carries out the steps.
#pragma once

#include <string>
#include <vector>

#include "args/arguments.h"
#include "base/clock.h"
#include "base/result.h"
#include "kubectl/access/cluster.h"
#include "kubectl/access/route.h"

namespace ndp::kubectl {

struct MoveOptions {
  std::vector<std::string> nodes;
  std::string selector, to, timeout_text = "2m";
  bool dry_run = false, yes = false;
  Duration timeout = {};  // set by Check

  void AddTo(args::Arguments& command);
  // After the command line was parsed.
  Status Check();
};

// Returns the exit status. `limit`: for each request that changes a node.
Result<int> MoveNodes(ApiRoute& route, Cluster& cluster, const MoveOptions& options,
                      Duration limit);

}  // namespace ndp::kubectl
