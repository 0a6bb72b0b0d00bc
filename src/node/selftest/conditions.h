// Turns what the health checks and the plugins know to be wrong into checks. A fault that blocks
// devices fails, and all else is a warning. What an earlier check has said is not repeated.
#pragma once

#include <vector>

#include "report/node_report.h"
#include "selftest/driver_checks.h"

namespace ndp::selftest {

// Adds a check for each condition of the report.
void AddConditions(const report::NodeReport& node, Checklist& list);

// Of the node's own plugin, if it runs. If not, `gpus` are compared with those that it has last
// seen.
void CheckNodePlugin(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                     Checklist& list);

// Of the temporary plugin: only those about the driver, its events and missing GPUs.
void CheckTemporaryPlugin(const report::NodeReport& node, Checklist& list);

// Polls the GPUs for new faults and for degradation, so it needs no plugin.
void CheckHealthAgain(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                      Checklist& list);

}  // namespace ndp::selftest
