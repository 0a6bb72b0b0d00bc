// Metrics with the names, types, units and labels of dcgm-exporter. A value that is not known has
// no sample. Loop thread only.
#pragma once

#include <map>
#include <string>

#include "health/machine.h"
#include "report/node_report.h"

namespace ndp::status {

// `node_name`: empty for the host's name. `containers`: the names of those that hold a device, by
// its UUID.
std::string DcgmMetricsText(const report::NodeReport& node, const health::Machine& machine,
                            const std::string& node_name,
                            const std::map<std::string, std::string>& containers);

}  // namespace ndp::status
