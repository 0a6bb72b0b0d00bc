// Which claims have all GPUs of each container that uses them. Prepare does not name containers,
// and a pod joins a prepared claim without any call. Pure, any thread.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "dra/state.h"

namespace ndp::dra {

// The UIDs of those for which that is certain. `claims`: all that the node has prepared.
std::set<std::string> FindSoleClaims(const std::vector<Claim>& claims);

}  // namespace ndp::dra
