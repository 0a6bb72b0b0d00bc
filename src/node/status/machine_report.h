// The part of a report that comes from the driver's session and the polls. Loop thread only.
#pragma once

#include "health/machine.h"
#include "ledger/ledger.h"
#include "report/node_report.h"

namespace ndp::status {

// Sets the state of the driver, and the use, recent XIDs and past faults of each GPU in `node`.
void DescribeMachine(const health::Machine& machine, const ledger::Ledger& ledger,
                     const ledger::PodNames& names, report::NodeReport& node);

}  // namespace ndp::status
