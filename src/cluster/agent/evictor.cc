#include "agent/evictor.h"

#include <fmt/format.h>

#include <utility>

#include "base/log.h"
#include "doc/json.h"
#include "kube/eviction_reasons.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "report/json.h"

namespace ndp::agent {
namespace {

using Action = EvictionDecision::Action;

// The kubelet reports its devices every 10 s by default. Until then, the scheduler would send the
// new pod to the broken GPU, and the kubelet would reject it.
constexpr Duration kWaitForAllocatable = std::chrono::seconds(15);
// The end of the plugin causes no event.
constexpr Duration kEvictionPoll = std::chrono::seconds(1);
// The agent may not watch pods, so it polls those that wait for their deadline.
constexpr Duration kReexamineAfter = std::chrono::seconds(10);
// The API server keeps an event for an hour, and a pod can stay longer.
constexpr Duration kRenewEventAfter = std::chrono::minutes(30);

std::string PathOfPod(const PodOnBrokenGpu& pod) {
  return fmt::format("/api/v1/namespaces/{}/pods/{}", pod.name_space, pod.name);
}

kube::ApiRequest DeletionOf(const PodOnBrokenGpu& pod) {
  return {.method = kube::ApiRequest::Method::kDelete,
          .path = PathOfPod(pod),
          .body = doc::MapOf({{"preconditions", doc::MapOf({{"uid", pod.uid}})}})};
}

// A DELETE with a body ignores `dryRun` in the query, and deletes.
kube::ApiRequest DryDeletionOf(const PodOnBrokenGpu& pod) {
  kube::ApiRequest request = DeletionOf(pod);
  request.body.Set("dryRun", doc::Value::List()).Append("All");
  return request;
}

// A Job's podFailurePolicy can ignore a pod with this condition. `object` is from a dry run.
doc::Value WithDisruptionTarget(doc::Value object, const std::string& fault, WallTime now) {
  doc::Value metadata = object.At("metadata"), status = object.At("status");
  std::erase_if(metadata.entries(), [](const auto& each) {
    return each.key == "deletionTimestamp" || each.key == "deletionGracePeriodSeconds";
  });
  std::vector<doc::Value> conditions = status.At("conditions").items();
  std::erase_if(conditions,
                [](const auto& each) { return each.TextAt("type") == "DisruptionTarget"; });
  conditions.push_back(doc::MapOf({{"type", "DisruptionTarget"},
                                   {"status", "True"},
                                   {"reason", kube::kGpuEviction},
                                   {"message", fault},
                                   {"lastTransitionTime", FormatWallTime(now)}}));
  status.Set("conditions", std::move(conditions));
  object.Set("metadata", std::move(metadata));
  object.Set("status", std::move(status));
  return object;
}

}  // namespace

Evictor::Evictor(const NodeProgram& program, std::function<void()> changed)
    : program_(program), changed_(std::move(changed)) {
  ReadFaults();
}

void Evictor::ReadFaults() {
  const std::string file = program_.settings.cluster.agent_dir + "/node.json";
  const auto json = doc::ParseJson(os::HostFs().Read(file).value_or(""));
  const auto node = json.ok() ? report::FromJson(*json) : json.error();
  const auto before = std::exchange(pods_, {});
  if (node.ok()) pods_ = PodsOnBrokenGpus(*node);
  std::erase_if(progress_, [&](const auto& each) {
    const auto& [uid, progress] = each;
    if (!pods_.contains(uid)) return true;
    // A pod that was too young for an old record of the kernel log may be old enough for a new
    // fault.
    return progress.last.action == Action::kLeave && pods_.at(uid).since > before.at(uid).since;
  });
  Poll();
}

std::vector<FaultEvent> Evictor::Events() const {
  std::vector<FaultEvent> all;
  for (const auto& [uid, event] : events_) all.push_back(event);
  return all;
}

void Evictor::Poll() {
  poll_.Cancel();
  if (pods_.empty()) return;
  poll_ = program_.loop.After(kEvictionPoll, [this] { Poll(); });
  // See report/plugin_state.h.
  if (!os::IsLocked(program_.settings.cluster.agent_dir)) return progress_.clear();
  const MonoTime now = program_.clock.Now();
  const WallTime wall = program_.clock.Wall();
  // Pods that may stay take turns, and do not delay those that must leave.
  const auto rank = [&](const PodOnBrokenGpu& pod) {
    return std::pair(pod.MayStay(wall), progress_.at(pod.uid).due);
  };
  const PodOnBrokenGpu* next = nullptr;
  for (const auto& [uid, pod] : pods_) {
    Progress& progress =
        progress_.try_emplace(uid, Progress{.due = now + kWaitForAllocatable}).first->second;
    if (progress.last.action == Action::kWait && !pod.MayStay(wall)) progress.due = now;
    if (busy_ || pod.name.empty() || !IsDue(uid)) continue;
    if (const EvictionDecision last = progress.last; last.action == Action::kLeave) {
      Conclude(pod, last);
    } else if (next == nullptr || rank(pod) < rank(*next)) {
      next = &pod;
    }
  }
  if (next != nullptr) Examine(*next);
}

bool Evictor::IsDue(const std::string& uid) const {
  return progress_.contains(uid) && progress_.at(uid).due <= program_.clock.Now();
}

void Evictor::Examine(const PodOnBrokenGpu& pod) {
  busy_ = true;
  kube::ApiRequest request = DryDeletionOf(pod);
  request.body.Set("gracePeriodSeconds", kProbeGraceSeconds);
  program_.api.Send(std::move(request), [this, pod](kube::ApiResponse probe) {
    program_.api.Send(
        DryDeletionOf(pod), [this, pod, probe = std::move(probe)](kube::ApiResponse plain) {
          const DeletionDryRuns dry_runs{probe, std::move(plain)};
          const EvictionDecision decision = DecideEviction(
              pod, dry_runs, program_.settings.cluster.evict_min_age, program_.clock.Wall());
          if (decision.action != Action::kEvict) return Conclude(pod, decision);
          Evict(pod, dry_runs.plain.body);
        });
  });
}

// The fault or the plugin can end during each request.
void Evictor::Evict(const PodOnBrokenGpu& pod, const doc::Value& object) {
  if (!IsDue(pod.uid)) return Conclude(pod, {Action::kRetry});
  kube::ApiRequest mark{.method = kube::ApiRequest::Method::kUpdate,
                        .path = PathOfPod(pod) + "/status",
                        .body = WithDisruptionTarget(object, pod.fault, program_.clock.Wall())};
  program_.api.Send(std::move(mark), [this, pod](const kube::ApiResponse& marked) {
    if (!marked.ok()) return Conclude(pod, AfterFailedRequest(marked));
    if (!IsDue(pod.uid)) return Conclude(pod, {Action::kRetry});
    program_.api.Send(DeletionOf(pod), [this, pod](const kube::ApiResponse& deleted) {
      Conclude(pod, deleted.ok() ? EvictionDecision{Action::kEvict} : AfterFailedRequest(deleted));
    });
  });
}

void Evictor::Conclude(const PodOnBrokenGpu& pod, const EvictionDecision& decision) {
  busy_ = false;
  if (decision.action == Action::kEvict)
    Announce(pod, kube::kGpuEviction, pod.fault + ", so ndp has deleted this pod");
  if (!IsDue(pod.uid)) return;
  if (!decision.why.empty()) {
    Announce(pod, kube::kGpuEvictionSkipped,
             fmt::format("{}, but this pod is not evicted: {}", pod.fault, decision.why));
  }
  Progress& progress = progress_.at(pod.uid);
  progress.last = decision;
  const bool is_over = decision.action == Action::kEvict || decision.action == Action::kNothing;
  const Duration pause =
      decision.action == Action::kWait ? kReexamineAfter : progress.retries.Next();
  progress.due = is_over ? MonoTime::max() : program_.clock.Now() + pause;
}

void Evictor::Announce(const PodOnBrokenGpu& pod, const char* reason, const std::string& text) {
  const WallTime now = program_.clock.Wall();
  const std::string oldest = FormatWallTime(now - kRenewEventAfter);
  std::erase_if(events_, [&oldest](const auto& each) { return each.second.time < oldest; });
  if (events_.contains(pod.uid) && events_.at(pod.uid).parts.front().message == text) return;
  const std::string name = fmt::format("{}/{}", pod.name_space, pod.name);
  log::Info("pod on a broken GPU", {{"pod", name}, {"decision", text}});
  events_[pod.uid] = {.uid = pod.uid,
                      .pod = name,
                      .reason = reason,
                      .time = FormatWallTime(now),
                      .parts = {{.gpus = {}, .message = text}}};
  changed_();
}

}  // namespace ndp::agent
