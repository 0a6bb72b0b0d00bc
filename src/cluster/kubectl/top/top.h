// `kubectl ndp top`: the pods with GPUs, and how much they use them.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "base/result.h"
#include "kubectl/access/cluster.h"
#include "kubectl/print.h"

namespace ndp::kubectl {

// Pods with GPUs that have been idle longest come first. `name_space`, and `selector` of
// nodes: empty for all. Returns what could not be read, and why; an error if that is the nodes.
Result<std::vector<std::string>> PrintTop(Cluster& cluster, const std::string& name_space,
                                          const std::string& selector, bool json, std::size_t width,
                                          const Print& print);

}  // namespace ndp::kubectl
