// The lines that `kubectl ndp observe` prints for one node. Pure, any thread.
#pragma once

#include <cstddef>
#include <string>

#include "base/clock.h"
#include "report/node_report.h"
#include "report/observer_history.h"

namespace ndp::kubectl {

// The current conditions, with their next steps.
std::string ObservedFindingsText(const report::NodeReport& observed, std::size_t width);
// Faults come first, then warnings, then the other XIDs.
std::string ObserverHistoryText(const report::ObserverHistory& history, std::size_t width);
// For an observer that keeps no history.
std::string RecentXidsText(const report::NodeReport& observed, std::size_t width);
// 2026-11-29T23:28:01Z
std::string ObservedTimeText(WallTime time);

}  // namespace ndp::kubectl
