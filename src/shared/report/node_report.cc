#include "report/node_report.h"

#include <algorithm>

#include "base/result.h"

namespace ndp::report {
namespace {

constexpr StateInfo kStates[] = {
    {GpuState::kUnhealthy, "Unhealthy", Tone::kBad},
    {GpuState::kAvailable, "available", Tone::kGood},
    {GpuState::kPartlyAvailable, "partly available", Tone::kWarn},
    {GpuState::kNotOffered, "not offered", Tone::kOff},
    {GpuState::kExcluded, "excluded", Tone::kOff},
    {GpuState::kUnreadable, "unreadable", Tone::kBad},
    {GpuState::kFenced, "fenced", Tone::kOff},
    {GpuState::kMissing, "missing", Tone::kBad},
    {GpuState::kHangs, "hangs", Tone::kBad, "hang"},
    {GpuState::kTooHot, "too hot", Tone::kBad},
    {GpuState::kWaitingForPod, "waiting for a pod to end", Tone::kWarn},
    {GpuState::kWaitingForDriver, "waiting for the driver", Tone::kWarn},
    {GpuState::kWaitingForMps, "waiting for MPS", Tone::kWarn},
    {GpuState::kWaitingForReset, "waiting for a reset", Tone::kWarn},
    {GpuState::kInMaintenance, "in maintenance", Tone::kWarn},
    {GpuState::kRecovering, "recovering", Tone::kWarn},
    {GpuState::kNeedsReset, "needs a reset", Tone::kBad, "need a reset"},
    {GpuState::kNeedsBusReset, "needs a bus reset", Tone::kBad, "need a bus reset"},
    {GpuState::kNeedsReboot, "needs a reboot", Tone::kBad, "need a reboot"},
    {GpuState::kNeedsReplacement, "needs to be replaced", Tone::kBad, "need to be replaced"},
    {GpuState::kPartlyObserved, "partly observed", Tone::kOff},
};

}  // namespace

std::string UtcText(const Time& time) {
  std::string text = time.substr(0, time.find_first_of(".Z"));
  std::ranges::replace(text, 'T', ' ');
  return text + " UTC";
}

const StateInfo& InfoOf(GpuState state) {
  const auto* info = std::ranges::find(kStates, state, &StateInfo::state);
  NDP_CHECK(info != std::end(kStates));
  return *info;
}

GpuState StateNamed(std::string_view text) {
  const auto* info = std::ranges::find(kStates, text, &StateInfo::text);
  return info == std::end(kStates) ? GpuState::kUnhealthy : info->state;
}

std::string GpuReport::StateText() const {
  const std::string text(InfoOf(state).text);
  return state == GpuState::kUnhealthy && !reason.empty() ? text + " (" + reason + ")" : text;
}

const ConditionReport* NodeReport::FindCondition(const Reason& reason) const {
  const auto found = std::ranges::find(conditions, reason, &Condition::reason);
  return found == conditions.end() ? nullptr : &*found;
}

}  // namespace ndp::report
