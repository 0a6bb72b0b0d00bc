// What `ndp topology` prints. Pure, any thread.
#pragma once

#include <string>

#include "report/node_report.h"

namespace ndp::status {

// The links between GPUs as a matrix, as `nvidia-smi topo -m` shows them. `width`: of the terminal,
// or 0 for a pipe.
std::string TopologyText(const report::NodeReport& node, std::size_t width = 0);
// Which devices a request would get, and why.
std::string RequestText(const report::NodeReport& node, const report::Preview& answer);

}  // namespace ndp::status
