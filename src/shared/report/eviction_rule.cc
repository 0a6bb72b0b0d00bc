#include "report/eviction_rule.h"

#include <algorithm>
#include <chrono>
#include <optional>

namespace ndp::report {
namespace {

constexpr int kDrainAndReset = 4;
// A longer delay means "never", and could overflow a WallTime.
constexpr Duration kLongestEvictionDelay = std::chrono::years(100);

bool IsConfirmedGpuFault(const Condition& fault) {
  return fault.blocks && fault.cause == Cause::kFault && !fault.target.gpu.empty() && fault.since &&
         !fault.boot_unknown;
}

bool IsSuspicion(const Condition& fault) {
  return fault.reason == Reason::kGpuHangs || fault.reason == Reason::kDriverError ||
         fault.reason == Reason::kRowRemapFailed;
}

// One memory error causes several conditions, so those of a GPU are judged together.
Eviction EvictionOfBrokenGpu(const Condition& fault, std::span<const Condition> all, bool shared,
                             Duration delay) {
  using enum Eviction::Kind;
  std::optional<WallTime> drains_since;
  bool has_action = false;
  for (const Condition& each : all) {
    if (each.target.gpu != fault.target.gpu || !IsConfirmedGpuFault(each)) continue;
    if (each.recovery_action != 0) has_action = true;
    if (!BreaksGpu(each)) continue;
    if (each.recovery_action == kDrainAndReset || (shared && each.reason == Reason::Xid(94))) {
      drains_since = std::min(drains_since.value_or(WallTime::max()), *each.since);
    } else if (!shared || each.reason != Reason::Xid(48)) {
      return {kImmediate};
    }
  }
  if (drains_since) return {kDrain, *drains_since + delay};
  // Only XID 48 on a shared GPU is left.
  if (has_action) return {kImmediate};
  return {kAwaitsAction, *fault.since + kWaitForAction};
}

}  // namespace

bool BreaksGpu(const Condition& fault) {
  // A degraded GPU may still work, also if it is set to block.
  if (fault.reason == Reason::kUncorrectableEcc) return false;
  return IsConfirmedGpuFault(fault) && fault.reason.properties().of_hardware &&
         IsResetOrReboot(fault.remedy);
}

Eviction EvictionFor(const Condition& fault, std::span<const Condition> all, bool shared,
                     Duration delay) {
  delay = std::min(delay, kLongestEvictionDelay);
  if (BreaksGpu(fault)) return EvictionOfBrokenGpu(fault, all, shared, delay);
  if (IsConfirmedGpuFault(fault) && IsSuspicion(fault) && fault.failing_since)
    return {Eviction::Kind::kSuspicion, *fault.failing_since + delay};
  return {};
}

}  // namespace ndp::report
