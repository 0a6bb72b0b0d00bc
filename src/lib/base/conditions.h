// The table of everything that is wrong on this node, and why. A device is Healthy unless a
// condition blocks it. The log, the status document, the metrics and `ndp status` all show this
// table. Loop thread only.
//
//   conditions.Report(ConditionSource::kGpu,
//                     {{.target = {.gpu = uuid}, .reason = Reason::kGpuLost, .blocks = true}});
//   if (const Condition* why = conditions.Blocking({.gpu = uuid})) …
#pragma once

#include <compare>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/log.h"
#include "base/reasons.h"

namespace ndp {

// What a condition is about. An empty field means "any", so Target{} is the whole node.
struct Target {
  std::string resource;                                    // "nvidia.com/gpu"
  std::string gpu;                                         // UUID; for a MIG device that of its GPU
  std::optional<unsigned> gpu_instance, compute_instance;  // only these MIG devices

  // False if a field is set in both and differs.
  bool Overlaps(const Target& other) const;
  auto operator<=>(const Target&) const = default;
};

// Why a condition exists.
enum class Cause {
  kFault,       // something is broken, or set up wrongly
  kOperator,    // an operator has asked for it
  kTransition,  // a change is under way, and nothing is broken
};

// What ends a condition. Later ones are more drastic.
enum class Remedy {
  kNone,  // none of those below; the next step may name another one
  kWait,  // it ends by itself
  kReset,
  kBusReset,
  kReboot,
  kReplace,
};

// Whether the remedy is a reset of any kind, or a reboot.
constexpr bool IsResetOrReboot(Remedy remedy) {
  return remedy >= Remedy::kReset && remedy <= Remedy::kReboot;
}

// `message` and `next_step` are only for people. Code decides by the other fields.
struct Condition {
  Target target;
  Reason reason;
  std::string message;    // for people
  std::string next_step;  // what to do about it; default: that of the reason
  bool blocks = false;    // devices that it overlaps are Unhealthy
  Cause cause = Cause::kFault;
  Remedy remedy = Remedy::kNone;
  std::optional<WallTime> since;  // default: when it was first reported
  std::uint64_t count = 1;
  bool awaits_pods = false;            // deleting the pods on its devices lets the change go ahead
  std::string pod = {};                // its UID, if the condition concerns only one pod
  std::optional<WallTime> until = {};  // when a fence expires

  // Facts for the eviction rule. They are neither stored nor reported.
  int recovery_action = 0;  // of RecoveryAction: the driver's number
  // Set while this process sees the GPU fail the check: `since`, or the GPU's last good probe if
  // that is later. Not set before the first probe, or while the GPU only awaits its recovery.
  std::optional<WallTime> failing_since = {};
  // It comes from the state file while the boot ID is unreadable, so it may predate a reboot.
  bool boot_unknown = false;

  // Whether it keeps pods from devices and is worth a warning.
  bool is_fault() const { return blocks && cause != Cause::kTransition; }
  bool operator==(const Condition&) const = default;
};

class Conditions {
 public:
  // `logs`: false for a table whose conditions are edited and then reported to another one.
  explicit Conditions(const Clock& clock, bool logs = true);

  // `all` is everything that is true for this source now: conditions that are not in it have ended.
  // Logs each change once, but at most ten lines a minute for one reason and target.
  void Report(ConditionSource source, std::vector<Condition> all);

  // The condition that makes the device Unhealthy; null if it is Healthy.
  const Condition* Blocking(const Target& device) const;
  const std::vector<Condition>& Of(ConditionSource source) const;
  // By source, the most important first.
  const std::vector<std::pair<ConditionSource, std::vector<Condition>>>& all() const {
    return all_;
  }

 private:
  void LogStart(const Condition& condition);

  const Clock& clock_;
  bool logs_;
  log::RateLimit limit_;
  std::vector<std::pair<ConditionSource, std::vector<Condition>>> all_;
};

}  // namespace ndp
