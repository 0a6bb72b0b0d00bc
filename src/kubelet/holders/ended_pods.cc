#include "holders/ended_pods.h"

#include <algorithm>
#include <ranges>
#include <string_view>
#include <utility>

namespace ndp::holders {
namespace {

// After the first answer, a newer kubelet has yet to write its checkpoint.
constexpr int kAnswersUntilDoubt = 2;
// Orphaned directories can make up for that of a pod that is being admitted, until it has its own.
constexpr int kAnswersUntilGone = 3;

std::optional<bool> Has(const std::optional<std::set<std::string>>& pods, const std::string& pod) {
  return pods.transform([&pod](const std::set<std::string>& all) { return all.contains(pod); });
}

// What shows that a pod without a cgroup and volumes has ended. Nullopt if nothing does.
std::optional<std::string_view> SignOfEnd(const PodFacts& pod) {
  if (pod.has_cgroup == false && pod.had_cgroup) return "its cgroup is gone";
  if (pod.has_directory.has_value() && pod.had_volumes) return "its volumes are gone";
  if (pod.is_listed || pod.has_directory == true) return std::nullopt;
  // Answers also lack the devices of init containers, and a pod that is deleted by force.
  if (pod.has_directory == false && pod.all_have_directories)
    return "it has no directory, although all pods that the kubelet lists have one";
  const bool sees_traces = pod.has_cgroup.has_value() || pod.has_directory.has_value();
  if (!sees_traces || !pod.was_listed) return std::nullopt;
  return "the kubelet no longer lists it, and no cgroup or directory of it was found";
}

}  // namespace

Evidence JudgePod(const PodFacts& pod) {
  if (pod.has_cgroup == true || pod.has_volumes) return Evidence::kUsed;
  return SignOfEnd(pod) ? Evidence::kEnded : Evidence::kUnknown;
}

std::set<std::string> PodsOf(const resources::PodDevices& devices) {
  std::set<std::string> pods;
  for (const std::string& resource : devices.ResourceNames()) {
    for (const std::string& pod : std::views::values(devices.Ids(resource))) pods.insert(pod);
  }
  return pods;
}

resources::PodDevices DevicesOf(const std::set<std::string>& pods,
                                const resources::PodDevices& all) {
  resources::PodDevices theirs;
  for (const std::string& resource : all.ResourceNames()) {
    for (const auto& [id, pod] : all.Ids(resource)) {
      if (pods.contains(pod)) theirs.Add(resource, id, pod, all.HasPipe(resource, id));
    }
  }
  return theirs;
}

void EndedPods::OnCheckpoint(const resources::PodDevices& written) {
  written_ = written;
  std::map<std::string, Pod> pods;
  for (const std::string& resource : written.ResourceNames()) {
    for (const auto& [id, uid] : written.Ids(resource))
      pods[uid].devices.Add(resource, id, uid, written.HasPipe(resource, id));
  }
  for (auto& [uid, pod] : pods) {
    // With other devices, it is a static pod that has been admitted again.
    const auto known = pods_.find(uid);
    if (known != pods_.end() && known->second.devices == pod.devices) pod = known->second;
    pod.is_forgotten = false;
  }
  for (auto& [uid, pod] : pods_) {
    const bool has_run = pod.facts.had_cgroup || pod.facts.had_volumes;
    if (pods.contains(uid) || !has_run || pod.evidence == Evidence::kEnded) continue;
    pods[uid] = {.devices = std::move(pod.devices),
                 .facts = pod.facts,
                 .evidence = Evidence::kUsed,
                 .is_forgotten = true};
  }
  pods_ = std::move(pods);
}

void EndedPods::OnTraces(const PodTraces& traces) {
  // A volume that cannot be unmounted keeps the cgroup too, so processes are the better sign.
  const std::set<std::string>& running =
      traces.cgroups ? traces.with_processes : traces.with_volumes;
  std::erase_if(pods_, [&running](const auto& pod) {
    return pod.second.is_forgotten && !running.contains(pod.first);
  });
  for (auto& [uid, pod] : pods_) {
    PodFacts& facts = pod.facts;
    facts.has_cgroup = Has(traces.cgroups, uid);
    facts.has_directory = Has(traces.directories, uid);
    facts.has_volumes = traces.with_volumes.contains(uid);
    facts.had_cgroup |= facts.has_cgroup == true;
    facts.had_volumes |= facts.has_volumes || traces.after_volumes.contains(uid);
  }
}

std::map<std::string, std::string> EndedPods::OnAnswer(const rpc::PodList& answer,
                                                       const PodTraces& traces) {
  OnTraces(traces);
  std::map<std::string, std::string> newly_ended;
  const std::set<std::string> listed = PodsOf(written_.OfPodsIn(answer.devices));
  for (auto& [uid, pod] : pods_) {
    if (pod.is_forgotten) continue;
    pod.facts.is_listed = listed.contains(uid);
    pod.facts.was_listed |= pod.facts.is_listed;
    // A kubelet that serves Get leaves completed pods out of its answer, so the counts tell
    // nothing. It forgets ended pods by itself.
    const bool seems_gone = answer.serves_get != true && !pod.facts.is_listed &&
                            pod.facts.has_directory == false && traces.directories &&
                            answer.pods <= traces.directories->size();
    if (!seems_gone) {
      pod.absences = 0;
    } else if (answer.serves_get == false) {
      pod.absences = std::min(pod.absences + 1, kAnswersUntilGone);
    }
    pod.facts.all_have_directories = pod.absences == kAnswersUntilGone;
    const Evidence before = std::exchange(pod.evidence, JudgePod(pod.facts));
    if (pod.evidence == Evidence::kEnded && before != Evidence::kEnded)
      newly_ended[uid] = SignOfEnd(pod.facts).value_or("");
    // A volume that cannot be unmounted keeps the cgroup of a pod that has ended.
    const bool is_empty = pod.facts.has_cgroup == true && !traces.with_processes.contains(uid);
    const bool is_doubtful = (pod.evidence == Evidence::kUnknown || is_empty) &&
                             answer.serves_get == false && !seems_gone;
    pod.doubts = is_doubtful ? std::min(pod.doubts + 1, kAnswersUntilDoubt) : 0;
  }
  return newly_ended;
}

resources::PodDevices EndedPods::Held() const {
  std::set<std::string> pods = With(Evidence::kUsed);
  pods.merge(With(Evidence::kUnknown));
  resources::PodDevices held = DevicesOf(pods, written_);
  for (const auto& [uid, pod] : pods_) {
    if (!pod.is_forgotten) continue;
    for (const std::string& resource : pod.devices.ResourceNames()) {
      for (const std::string& id : std::views::keys(pod.devices.Ids(resource)))
        held.Add(resource, id, uid, pod.devices.HasPipe(resource, id));
    }
  }
  return held;
}

std::set<std::string> EndedPods::All() const {
  const auto uids = std::views::keys(pods_);
  return {uids.begin(), uids.end()};
}

bool EndedPods::awaits_stop() const {
  return std::ranges::any_of(std::views::values(pods_), &Pod::is_forgotten);
}

std::set<std::string> EndedPods::With(Evidence evidence) const {
  std::set<std::string> found;
  for (const auto& [uid, pod] : pods_) {
    if (pod.evidence == evidence) found.insert(uid);
  }
  return found;
}

bool EndedPods::awaits_start() const {
  return std::ranges::any_of(std::views::values(pods_), [](const Pod& pod) {
    const PodFacts& facts = pod.facts;
    return pod.evidence != Evidence::kEnded && !facts.had_cgroup && !facts.had_volumes;
  });
}

std::set<std::string> EndedPods::Doubtful() const {
  std::set<std::string> found;
  for (const auto& [uid, pod] : pods_) {
    if (pod.doubts == kAnswersUntilDoubt) found.insert(uid);
  }
  return found;
}

}  // namespace ndp::holders
