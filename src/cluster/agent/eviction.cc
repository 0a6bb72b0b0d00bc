#include "agent/eviction.h"

#include <fmt/format.h>

#include <algorithm>
#include <optional>
#include <string_view>
#include <utility>

#include "base/duration.h"
#include "base/text.h"
#include "kube/api_task.h"
#include "kube/object.h"
#include "report/eviction_rule.h"

namespace ndp::agent {
namespace {

using Action = EvictionDecision::Action;

// All messages of the chart's policy begin so. A refusal has no field that names its policy.
constexpr std::string_view kPolicyMark = "ndp evicts only ";
// The kubelet knows a static pod by a hash, and the API server by another UID.
constexpr std::size_t kStaticUidLength = 32;

// Empty unless the chart's policy has refused the request.
std::string RefusalOfPolicy(const kube::ApiResponse& answer) {
  const std::string message = answer.body.TextAt("message");
  const std::size_t mark = message.find(kPolicyMark);
  return answer.status == 422 && mark != std::string::npos ? message.substr(mark) : "";
}

// Its replacement would skip the scheduler, and a full node would reject one after the other.
bool WasCreatedWithNodeName(const doc::Value& pod) {
  return std::ranges::any_of(
      pod.At("metadata").At("managedFields").items(), [](const doc::Value& each) {
        return each.At("fieldsV1").At("f:spec").Find("f:nodeName") != nullptr;
      });
}

// The policy refuses pods that have only claims of their own.
bool GotClaimForItsLimit(const doc::Value& pod) {
  return std::ranges::any_of(
      pod.At("status").At("extendedResourceClaimStatus").At("requestMappings").items(),
      [](const doc::Value& each) {
        return each.TextAt("resourceName").starts_with("nvidia.com/");
      });
}

// Not set if it has not started, or if its status no longer has the first run.
std::optional<WallTime> FirstStartOf(const doc::Value& container) {
  // While it waits, lastState has its newest run, and otherwise the one before.
  const bool waits = container.At("state").Find("waiting") != nullptr;
  if (container.At("restartCount").AsInt() > (waits ? 0 : 1)) return std::nullopt;
  for (const char* state : {"lastState", "state"}) {
    for (const auto& each : container.At(state).entries()) {
      if (const auto time = ParseWallTime(each.value.TextAt("startedAt"))) return time;
    }
  }
  return std::nullopt;
}

// Not from its creation, because a pod can wait long for a node or an image.
Duration AgeOfPod(const doc::Value& pod, WallTime at) {
  std::optional<WallTime> start = ParseWallTime(pod.At("status").TextAt("startTime"));
  const doc::Value& initialized =
      kube::ItemWith(pod.At("status").At("conditions"), "type", "Initialized");
  start = std::max(start, ParseWallTime(initialized.TextAt("lastTransitionTime")));
  for (const doc::Value& container : pod.At("status").At("containerStatuses").items())
    start = std::max(start, FirstStartOf(container));
  return std::max(at - start.value_or(at), Duration());
}

// Whether a container has restarted, or the pod has stopped being Ready.
bool HasFailedSince(const doc::Value& pod, WallTime fault) {
  const WallTime since = std::chrono::floor<std::chrono::seconds>(fault);  // as in a pod's status
  const auto has_restarted = [since](const doc::Value& container) {
    const auto ended =
        ParseWallTime(container.At("lastState").At("terminated").TextAt("finishedAt"));
    const auto started = ParseWallTime(container.At("state").At("running").TextAt("startedAt"));
    return ended >= since || (container.At("restartCount").AsInt() > 0 && started >= since);
  };
  const doc::Value& status = pod.At("status");
  for (const char* containers : {"containerStatuses", "initContainerStatuses"}) {
    if (std::ranges::any_of(status.At(containers).items(), has_restarted)) return true;
  }
  const doc::Value& ready = kube::ItemWith(status.At("conditions"), "type", "Ready");
  return ready.TextAt("status") == "False" &&
         ParseWallTime(ready.TextAt("lastTransitionTime")).value_or(since) >= since;
}

}  // namespace

std::map<std::string, PodOnBrokenGpu> PodsOnBrokenGpus(const report::NodeReport& report) {
  std::map<std::string, PodOnBrokenGpu> pods;
  for (const report::ConditionReport& fault : report.conditions) {
    if (!report::BreaksGpu(fault)) continue;
    const std::string text = fmt::format(
        "GPU {} needs a {} ({})", fault.index ? fmt::to_string(*fault.index) : fault.target.gpu,
        fault.remedy == Remedy::kReboot ? "reboot" : "reset", fault.reason.name());
    for (const std::string& uid : fault.pods) {
      const bool is_first = !pods.contains(uid);
      PodOnBrokenGpu& pod = pods[uid];
      // No deadline sorts first. The text names the fault for which the pod has to leave.
      if (is_first ||
          std::pair(fault.evict_at, *fault.since) < std::pair(pod.deadline, pod.since)) {
        pod.fault = text;
        pod.deadline = fault.evict_at;
      }
      if (!is_first && pod.since <= *fault.since) continue;
      pod = {.uid = uid, .fault = pod.fault, .since = *fault.since, .deadline = pod.deadline};
      if (!fault.pod_names.contains(uid)) continue;
      const auto parts = Split(fault.pod_names.at(uid), '/');
      if (parts.size() != 2 || !std::ranges::all_of(parts, IsDns1123Subdomain)) continue;
      pod.name_space = parts[0];
      pod.name = parts[1];
    }
  }
  return pods;
}

EvictionDecision AfterFailedRequest(const kube::ApiResponse& answer) {
  if (answer.status == 404) return {Action::kNothing};
  return {Action::kRetry, kube::IsRefused(answer) ? "the API server answers " + answer.error : ""};
}

EvictionDecision DecideEviction(const PodOnBrokenGpu& pod, const DeletionDryRuns& dry_runs,
                                Duration min_age, WallTime now) {
  const auto& [probe, plain] = dry_runs;
  if (pod.uid.size() == kStaticUidLength) {
    return {Action::kLeave,
            "it is a static pod, which stops only when its manifest on the node changes"};
  }
  if (plain.status == 409) return {Action::kNothing};  // a new pod has its name
  if (const std::string rule = RefusalOfPolicy(plain); !rule.empty()) return {Action::kLeave, rule};
  if (!plain.ok()) return AfterFailedRequest(plain);
  if (probe.ok()) {
    // The API server ignores the period for a pod that has ended or is being deleted.
    if (probe.body.At("metadata").At("deletionGracePeriodSeconds").AsInt() != kProbeGraceSeconds)
      return {Action::kNothing};
    return {Action::kRetry, "the chart's admission policy for agent.evict is not in force"};
  }
  if (RefusalOfPolicy(probe).empty()) return AfterFailedRequest(probe);

  const std::string phase = plain.body.At("status").TextAt("phase");
  if (phase == "Failed" || phase == "Succeeded") return {Action::kNothing};
  if (GotClaimForItsLimit(plain.body))
    return {Action::kLeave, "it has its GPU from a claim, which is a case for dra.evict"};
  if (WasCreatedWithNodeName(plain.body)) {
    return {Action::kLeave,
            "its template sets nodeName, so the node could reject each replacement"};
  }
  if (AgeOfPod(plain.body, pod.since) < min_age) {
    return {Action::kLeave,
            fmt::format(
                "it had run for less than {} (agent.evictMinAge), so it may have caused the fault",
                FormatDuration(min_age))};
  }
  if (pod.MayStay(now) && !HasFailedSince(plain.body, pod.since)) {
    return {Action::kWait, fmt::format("it may keep running until {} (health.evictionDelay), "
                                       "unless it restarts or stops being Ready",
                                       FormatWallTime(*pod.deadline))};
  }
  return {Action::kEvict};
}

}  // namespace ndp::agent
