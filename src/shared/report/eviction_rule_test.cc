#include "report/eviction_rule.h"

#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace ndp::report {
namespace {

WallTime FaultTime(int seconds = 0) {
  return *ParseWallTime("2026-01-01T12:00:00Z") + std::chrono::seconds(seconds);
}

Condition GpuFault(const char* reason, Remedy remedy = Remedy::kReset, int at = 0) {
  return {.target = {.gpu = "GPU-a"},
          .reason = Reason::Named(reason),
          .blocks = true,
          .remedy = remedy,
          .since = FaultTime(at)};
}

Condition WithField(Condition fault, auto field, const auto& value) {
  fault.*field = value;
  return fault;
}

Condition AskedAction(int action, Remedy remedy = Remedy::kReset, int at = 0) {
  return WithField(GpuFault("RecoveryAction", remedy, at), &Condition::recovery_action, action);
}

Condition StillFailing(const char* reason, Remedy remedy = Remedy::kNone, int from = 0) {
  return WithField(GpuFault(reason, remedy), &Condition::failing_since, FaultTime(from));
}

std::string EvictionText(const Eviction& eviction) {
  using enum Eviction::Kind;
  if (eviction.kind == kNever) return "never";
  if (eviction.kind == kImmediate) return "now";
  const std::string after = std::to_string((eviction.from - FaultTime()) / std::chrono::seconds(1));
  if (eviction.kind == kAwaitsAction) return "action " + after;
  return (eviction.kind == kDrain ? "drain " : "suspicion ") + after;
}

TEST(EvictionRule, FollowsTheTableOfTheGuide) {
  using enum Remedy;
  const auto stored = [](const Condition& c) {
    return WithField(c, &Condition::boot_unknown, true);
  };
  const auto of_b = [](const Condition& c) {
    return WithField(c, &Condition::target, Target{.gpu = "GPU-b"});
  };
  const struct {
    std::vector<Condition> conditions;  // the first one is judged
    std::string whole, shared;
  } cases[] = {
      {{GpuFault("Xid79", kReboot)}, "now", "now"},
      {{GpuFault("Xid95")}, "now", "now"},
      {{GpuFault("Xid119")}, "now", "now"},
      {{GpuFault("Xid120")}, "now", "now"},
      {{GpuFault("GpuMissing", kReboot)}, "now", "now"},
      {{AskedAction(1)}, "now", "now"},
      {{AskedAction(2, kReboot)}, "now", "now"},
      {{AskedAction(6, kBusReset)}, "now", "now"},

      {{GpuFault("Xid48")}, "now", "action 5"},
      {{GpuFault("Xid48"), AskedAction(1)}, "now", "now"},
      {{GpuFault("Xid48"), AskedAction(3, kNone)}, "now", "now"},
      {{GpuFault("Xid48"), GpuFault("Xid95")}, "now", "now"},
      {{GpuFault("Xid48"), of_b(AskedAction(4))}, "now", "action 5"},
      {{GpuFault("Xid48"), AskedAction(4, kReset, 2)}, "now", "drain 3602"},
      {{GpuFault("Xid48"), GpuFault("Xid94")}, "now", "drain 3600"},
      {{GpuFault("Xid48"), GpuFault("Xid94", kWait)}, "now", "action 5"},

      {{AskedAction(4)}, "drain 3600", "drain 3600"},
      {{AskedAction(4), GpuFault("Xid48")}, "now", "drain 3600"},
      {{AskedAction(4, kReset, 9), GpuFault("Xid94")}, "now", "drain 3600"},
      {{AskedAction(4), GpuFault("Xid119")}, "now", "now"},
      {{AskedAction(4), AskedAction(1)}, "now", "now"},
      {{AskedAction(4), GpuFault("UncorrectableEcc")}, "drain 3600", "drain 3600"},
      {{AskedAction(4), of_b(GpuFault("Xid95"))}, "drain 3600", "drain 3600"},
      {{AskedAction(4), stored(GpuFault("Xid95"))}, "drain 3600", "drain 3600"},
      {{GpuFault("Xid94")}, "now", "drain 3600"},
      {{GpuFault("Xid94"), AskedAction(1)}, "now", "now"},

      {{StillFailing("GpuHangs")}, "suspicion 3600", "suspicion 3600"},
      {{StillFailing("GpuHangs", kNone, 100)}, "suspicion 3700", "suspicion 3700"},
      {{StillFailing("DriverError")}, "suspicion 3600", "suspicion 3600"},
      {{StillFailing("RowRemapFailed", kReplace)}, "suspicion 3600", "suspicion 3600"},

      {{GpuFault("GpuHangs", kNone)}, "never", "never"},
      {{WithField(StillFailing("DriverError"), &Condition::blocks, false)}, "never", "never"},
      {{WithField(StillFailing("DriverError"), &Condition::target, Target())}, "never", "never"},
      {{AskedAction(3, kNone)}, "never", "never"},
      {{AskedAction(4, kWait)}, "never", "never"},
      {{GpuFault("Xid61", kWait)}, "never", "never"},
      {{GpuFault("GpuUnreadable", kNone)}, "never", "never"},
      {{GpuFault("DriverUnavailable", kWait)}, "never", "never"},
      {{StillFailing("TooHot")}, "never", "never"},
      {{GpuFault("MemoryUnrepairable", kReplace)}, "never", "never"},
      {{GpuFault("UncorrectableEcc")}, "never", "never"},
      {{stored(GpuFault("Xid79", kReboot))}, "never", "never"},
      {{stored(StillFailing("GpuHangs"))}, "never", "never"},
  };
  for (int row = 0; const auto& each : cases) {
    const Condition& fault = each.conditions.front();
    for (const bool shared : {false, true}) {
      EXPECT_EQ(EvictionText(EvictionFor(fault, each.conditions, shared, std::chrono::hours(1))),
                shared ? each.shared : each.whole)
          << "row " << row << ": " << fault.reason;
    }
    ++row;
  }
}

TEST(EvictionRule, TheLongestDelayDoesNotOverflow) {
  const std::vector<Condition> all = {AskedAction(4)};
  EXPECT_GT(EvictionFor(all[0], all, false, Duration::max()).from,
            FaultTime() + std::chrono::years(10));
}

}  // namespace
}  // namespace ndp::report
