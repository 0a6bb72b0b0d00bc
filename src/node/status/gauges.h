// A report as metrics.
#pragma once

#include "base/metrics.h"
#include "report/node_report.h"

namespace ndp::status {

void UpdateGauges(const report::NodeReport& node, metrics::Registry& metrics);

}  // namespace ndp::status
