// The picture on the status page: a tile for each GPU, and the NVLinks between them.
#pragma once

#include <vector>

#include "report/node_report.h"
#include "status/html.h"

namespace ndp::status {

// The tile of `gpus[n]` has the ID "tn", and opens the element "gn". Its links have the class "ln".
void AddMachine(const report::NodeReport& node, const std::vector<report::GpuReport>& gpus,
                Html& html);

// "18 links to GPUs 0, 1, 2"
std::string NvLinksText(const report::NodeReport& node, const std::string& uuid);

}  // namespace ndp::status
