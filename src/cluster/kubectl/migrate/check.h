// `kubectl ndp check`: whether the pods of a release can serve GPUs. The steps of
// `kubectl ndp migrate` run it before they remove the old plugin.
#pragma once

#include <cstdint>
#include <string>

#include "args/arguments.h"
#include "base/result.h"
#include "kubectl/print.h"
#include "report/node_report.h"

namespace ndp::kubectl {

class Cluster;

struct CheckOptions {
  std::string release, nodes_text;
  bool before_takeover = false, before_mps = false;
  std::uint64_t nodes = 0;  // set by Check

  void AddTo(args::Arguments& command);
  Status Check();
};

// Empty if the node passes the check.
std::string WhyItCannotServe(const report::NodeReport& node, const CheckOptions& options);

// Returns the exit status.
Result<int> CheckRelease(Cluster& cluster, const std::string& name_space,
                         const CheckOptions& options, const Print& print);

}  // namespace ndp::kubectl
