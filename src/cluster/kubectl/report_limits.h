// The largest report of a node that `kubectl ndp` reads. Pure, any thread.
#pragma once

#include "base/result.h"
#include "doc/value.h"

namespace ndp::kubectl {

// The views compare the parts of a report with each other, so the size of its text does not bound
// their time. The error names the limit that the /status.json exceeds.
Status CheckReportLimits(const doc::Value& json);

}  // namespace ndp::kubectl
