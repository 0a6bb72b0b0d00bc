// Remembers the observer's conditions and XIDs, in memory. Pure; the caller passes the time.
#pragma once

#include <cstddef>
#include <vector>

#include "base/clock.h"
#include "report/node_report.h"
#include "report/observer_history.h"

namespace ndp::observe {

class HistoryKeeper {
 public:
  // Applies separately to cleared faults, cleared warnings, XIDs that are faults and other XIDs, so
  // that frequent warnings cannot displace a fault. The entry that was seen longest ago is dropped
  // first.
  static constexpr std::ptrdiff_t kMostEntries = 128;

  explicit HistoryKeeper(WallTime start) : history_{.since = start} {}

  // `conditions` are all current ones. The others have cleared.
  void OnConditions(const std::vector<report::ConditionReport>& conditions, WallTime now);
  // `xid.count` is the number of new events.
  void OnXid(const report::HistoryEntry& xid, WallTime now);
  report::ObserverHistory At(WallTime now) const;

 private:
  void DropOldest(std::vector<report::HistoryEntry>& entries, bool blocks);

  report::ObserverHistory history_;
};

}  // namespace ndp::observe
