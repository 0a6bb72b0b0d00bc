// What is remembered of a GPU's health. The state file keeps it over a restart of the program.
//
// Times come from the monotonic clock, so the records are valid only until the next boot.
#pragma once

#include <algorithm>
#include <array>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "health/probe.h"
#include "health/xid.h"

namespace ndp::health {

// Lasts until the GPU has recovered.
struct Fault {
  Condition condition;       // its target names MIG devices; if it is empty, the whole GPU is meant
  bool needs_reset = false;  // it ends only after a reset of the GPU
  int code = 0;              // of RecoveryAction: the action; of GpuLost: the status of NVML

  // With the action "drain and reset", the driver lets running work finish.
  bool asks_for_drain() const { return condition.reason == Reason::kRecoveryAction && code == 4; }
  bool operator==(const Fault&) const = default;
};

struct GpuRecord {
  std::vector<Fault> faults;                               // oldest first
  std::array<std::optional<Condition>, kChecks> problems;  // by Check; each ends by itself

  bool absent = false;          // the driver does not list it
  bool awaits_reset = false;    // no reset has been seen yet
  bool action_was_set = false;  // the driver has asked for a recovery action since the fault
  bool fabric_completed = false;
  MonoTime last_fault{};
  std::optional<MonoTime> recovered;  // when it became Healthy after a fault
  std::vector<MonoTime> relapses;     // of the last 24 hours
  MonoTime updated{};                 // of two instances' records, the later one counts
  // When it last recovered from a blocking XID, also by a reset or `ndp health clear`.
  std::optional<MonoTime> xid_cleared = {};
  // The parts that an operator has cleared since the last probe. Only stored records have them.
  std::vector<Target> unchecked = {};

  // Whether a fault says that calls for the GPU hang or time out.
  bool HasStall() const {
    return std::ranges::any_of(faults, [](const Fault& fault) {
      return fault.condition.reason == Reason::kGpuHangs || IsGspTimeout(fault.condition.reason);
    });
  }
  bool HasFirmwareTimeout() const {
    return std::ranges::any_of(
        faults, [](const Fault& fault) { return IsGspTimeout(fault.condition.reason); });
  }
  // Whether it has fallen off the bus, and no reset has been seen since.
  bool IsLost() const {
    return awaits_reset && std::ranges::any_of(faults, [](const Fault& fault) {
             return fault.condition.reason == Reason::Xid(kXidOffTheBus) ||
                    (fault.condition.reason == Reason::kGpuLost && fault.code == nvml::kGpuIsLost);
           });
  }
  bool healthy() const { return faults.empty() && problems == decltype(problems){}; }
  bool operator==(const GpuRecord&) const = default;
};

}  // namespace ndp::health
