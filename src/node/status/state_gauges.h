// The gauges that the dashboard and the alerts count: one sample for each GPU, and one for each
// problem. Any thread.
#pragma once

#include "base/metrics.h"
#include "report/node_report.h"

namespace ndp::status {

void UpdateStateGauges(const report::NodeReport& node, metrics::Registry& metrics);

}  // namespace ndp::status
