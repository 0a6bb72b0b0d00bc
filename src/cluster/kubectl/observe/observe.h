// `kubectl ndp observe`: where the observers and the running device plugin disagree.
#pragma once

#include <cstddef>
#include <string>

#include "base/result.h"
#include "kubectl/print.h"

namespace ndp::kubectl {

class Cluster;

// Any tenant can imitate an observer, so `name_space` must be one that the user has named. Returns
// the exit status, or an error if the pods or nodes cannot be read or there is no observer.
Result<int> ShowObservers(Cluster& cluster, const std::string& name_space, bool json,
                          std::size_t width, const Print& print);

}  // namespace ndp::kubectl
