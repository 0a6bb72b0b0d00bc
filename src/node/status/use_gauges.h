// The use of GPUs as metrics. A value that is not known has no sample.
#pragma once

#include "base/metrics.h"
#include "report/node_report.h"

namespace ndp::status {

void UpdateUseGauges(const report::NodeReport& node, metrics::Registry& metrics);

}  // namespace ndp::status
