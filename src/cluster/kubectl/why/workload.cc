#include "kubectl/why/workload.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <ranges>
#include <set>
#include <utility>
#include <vector>

#include "base/reasons.h"
#include "base/text.h"
#include "kube/eviction_reasons.h"
#include "kube/names.h"
#include "kube/object.h"
#include "kubectl/why/job.h"
#include "kubectl/why/pod_on_node.h"
#include "kubectl/why/rollout.h"

namespace ndp::kubectl {
namespace {

// Only events name it: people ask about its Deployment.
constexpr WorkloadKind kReplicaSet{"ReplicaSet", "apps", "rs"};

constexpr std::string_view kWorkloadPodFields =
    "{metadata: {name, namespace, uid, creationTimestamp, deletionTimestamp, "
    "labels: {pod-template-hash}, ownerReferences: {kind, name, controller}}, "
    "status: {phase, conditions: {type, status, reason}, "
    "containerStatuses: {state: {waiting: {reason}}, allocatedResourcesStatus}, "
    "initContainerStatuses: {state: {waiting: {reason}}, allocatedResourcesStatus}}}";

// In the order in which pods are chosen. The kubelet also calls a GPU Unhealthy that is fenced or
// waits for a change, so that alone is no fault for a pod that still runs.
enum class PodState : std::uint8_t {
  kGpuFault,
  kUnhealthyGpu,
  kWaiting,
  kFailed,
  kNotReady,
  kTerminating,
  kHealthyAfterEvent,  // the fault has cleared, or only degrades the GPU
  kRunning,
  kSucceeded,
  kReplaced
};
constexpr const char* kStateTexts[] = {"with a GPU fault",
                                       "with an Unhealthy GPU",
                                       "waiting",
                                       "failed",
                                       "not ready",
                                       "terminating",
                                       "running after an event about their GPU",
                                       "running",
                                       "succeeded",
                                       "failed and replaced"};

struct Workload {
  WorkloadKind kind;
  const doc::Value& object;
  std::string name = object.At("metadata").TextAt("name");

  std::string Title() const { return fmt::format("{} {}", kind.name, name); }
  std::string Folder() const {
    return "/api/v1/namespaces/" + kube::CheckedName(object.At("metadata").TextAt("namespace"));
  }
  std::int64_t Count(std::string_view key) const {
    return object.At("status").At(key).AsInt().value_or(0);
  }
  // These are not for a Job.
  std::int64_t wanted() const {
    return kind == kDaemonSet ? Count("desiredNumberScheduled")
                              : object.At("spec").At("replicas").AsInt().value_or(1);
  }
  bool is_updated() const { return Count(kind.updated_key) >= wanted(); }
  bool is_ready() const { return is_updated() && Count(kind.ready_key) >= wanted(); }
  // Only a Deployment does not count its failed pods among its replicas.
  bool has_replaced_failed_pods() const {
    return kind != kJob && (is_ready() || (kind == kDeployment && Count("replicas") >= wanted()));
  }
};

struct OwnedPod {
  PodState state = PodState::kWaiting;
  bool has_healthy_gpu = false;
  std::string uid;
};

// An evicted pod is deleted, but its events remain.
struct DeletedPod {
  std::string uid, time, message;  // from its newest event that reports a fault
};

struct WorkloadFacts {
  std::map<std::string, OwnedPod> pods;  // by name
  std::map<std::string, DeletedPod> deleted_with_fault;
  std::set<std::string> created_by_others;  // pods whose names would fit this workload too
  doc::Value refusal;                       // its newest FailedCreate event
  std::string last_creation;                // of one of its pods, in the form of TimeOf
  std::string pods_error, events_error;

  bool has_created_since(const doc::Value& event) const { return last_creation > TimeOf(event); }
};

bool IsOfGpuFault(const std::string& reason) {
  const Reason named = Reason::Named(reason);
  return reason.starts_with(kube::kGpuEviction) || named.xid() || named.properties().of_hardware;
}

bool HasGpuThatIs(const doc::Value& pod, std::string_view health) {
  for (const doc::Value& container : StatusesOf(pod)) {
    for (const doc::Value& resource : container.At("allocatedResourcesStatus").items()) {
      for (const doc::Value& device : resource.At("resources").items()) {
        const bool is_gpu = KindOf(resource.TextAt("name")) != ResourceKind::kOther ||
                            device.TextAt("resourceID").contains("gpu.nvidia.com/");
        if (is_gpu && device.TextAt("health") == health) return true;
      }
    }
  }
  return false;
}

PodState StateOf(const Workload& workload, const doc::Value& pod) {
  const std::string phase = pod.At("status").TextAt("phase");
  if (phase == "Succeeded") return PodState::kSucceeded;
  // Such pods can remain for weeks.
  if (phase == "Failed" && workload.has_replaced_failed_pods()) return PodState::kReplaced;
  if (ConditionOf(pod, "DisruptionTarget").TextAt("reason") == kube::kGpuEviction)
    return PodState::kGpuFault;
  if (HasGpuThatIs(pod, "Unhealthy"))
    return phase == "Failed" ? PodState::kGpuFault : PodState::kUnhealthyGpu;
  if (phase == "Failed") return PodState::kFailed;
  if (!pod.At("metadata").At("deletionTimestamp").is_null()) return PodState::kTerminating;
  const auto waits = [](const doc::Value& each) { return each.At("state").At("waiting").is_map(); };
  if (phase != "Running" || std::ranges::any_of(StatusesOf(pod), waits)) return PodState::kWaiting;
  return ConditionOf(pod, "Ready").TextAt("status") == "False" ? PodState::kNotReady
                                                               : PodState::kRunning;
}

std::string SelectorOf(const Workload& workload) {
  const doc::Value& selector = workload.object.At("spec").At("selector");
  std::vector<std::string> terms = {SelectorText(selector.At("matchLabels"))};
  for (const doc::Value& each : selector.At("matchExpressions").items()) {
    const std::string key = each.TextAt("key"), test = each.TextAt("operator");
    const auto values = each.At("values").items() | std::views::transform(&doc::Value::Text);
    terms.push_back(test == "Exists" ? key
                    : test == "DoesNotExist"
                        ? "!" + key
                        : fmt::format("{} {} ({})", key, ToLower(test), fmt::join(values, ",")));
  }
  std::erase(terms, "");
  return terms.empty() && workload.kind == kJob ? "job-name=" + workload.name : Join(terms, ",");
}

// Whether a pod that matches the workload's selector belongs to the workload. Jobs, StatefulSets
// and DaemonSets adopt such a pod if it has no controller.
bool Owns(const Workload& workload, const doc::Value& pod) {
  if (workload.kind == kDeployment) return DeploymentOfPod(pod) == workload.name;
  const doc::Value& owner =
      kube::ItemWith(pod.At("metadata").At("ownerReferences"), "controller", "true");
  return owner.is_null() ||
         (owner.TextAt("kind") == workload.kind.name && owner.TextAt("name") == workload.name);
}

// Only the name tells whose a deleted pod was. Tenants can write any name into an event.
bool MayHaveHadPod(const Workload& workload, std::string_view pod) {
  constexpr std::size_t kShortestHash = 6;
  if (!IsDns1123Subdomain(pod)) return false;
  const std::string stem = workload.name + "-";
  if (workload.kind == kStatefulSet)
    return pod.starts_with(stem) && ParseUnsigned(pod.substr(stem.size()));
  if (pod.size() <= kRandomLetters) return false;
  const std::string_view prefix = pod.substr(0, pod.size() - kRandomLetters);
  if (pod.substr(prefix.size()).contains('-')) return false;
  if (workload.kind == kJob) return IsPrefixOfJob(workload.object, prefix);
  if (workload.kind == kDaemonSet || stem.size() >= kLongestNamePrefix)
    return prefix == stem.substr(0, kLongestNamePrefix);
  if (!prefix.starts_with(stem)) return false;
  // The hash of a ReplicaSet is a decimal number that is written with these ten letters.
  const std::string_view rest = prefix.substr(stem.size());
  const std::size_t end = rest.find_first_not_of("456789bcdf");
  if (end == std::string_view::npos) return prefix.size() == kLongestNamePrefix;
  return end >= kShortestHash && rest.substr(end) == "-";
}

// A StatefulSet gives each replacement the same name.
bool IsSamePod(const std::string& uid_in_event, const std::string& uid) {
  return uid_in_event.empty() || uid_in_event == uid;
}

void AddEventOfOwner(const Workload& workload, const doc::Value& event, WorkloadFacts& facts) {
  const doc::Value& about = event.At("involvedObject");
  const std::string kind = about.TextAt("kind"), reason = event.TextAt("reason");
  const bool is_own = kind == workload.kind.name && about.TextAt("name") == workload.name;
  if (is_own) facts.refusal = NewestEvent({facts.refusal, event}, {"FailedCreate"});
  if (reason != "SuccessfulCreate") return;
  const std::string message = event.TextAt("message"), pod = message.substr(message.rfind(' ') + 1);
  if (is_own) {
    facts.last_creation = std::max(facts.last_creation, TimeOf(event));
  } else if ((kind != kReplicaSet.name || workload.kind != kDeployment) &&
             MayHaveHadPod(workload, pod)) {
    facts.created_by_others.insert(pod);
  }
}

void AddEvent(const Workload& workload, const doc::Value& event, WorkloadFacts& facts) {
  const std::string time = TimeOf(event);
  // An earlier workload can have had the same name.
  if (!time.empty() && time + "Z" < workload.object.At("metadata").TextAt("creationTimestamp"))
    return;
  const doc::Value& about = event.At("involvedObject");
  if (about.TextAt("kind") != "Pod") return AddEventOfOwner(workload, event, facts);
  if (!IsOfGpuFault(event.TextAt("reason"))) return;
  const std::string name = about.TextAt("name"), uid = about.TextAt("uid");
  if (const auto pod = facts.pods.find(name);
      pod != facts.pods.end() && IsSamePod(uid, pod->second.uid)) {
    PodState& state = pod->second.state;
    if (state == PodState::kSucceeded) return;
    const bool runs = state == PodState::kRunning || state == PodState::kHealthyAfterEvent;
    state =
        runs && pod->second.has_healthy_gpu ? PodState::kHealthyAfterEvent : PodState::kGpuFault;
  } else if (facts.pods_error.empty() && MayHaveHadPod(workload, name)) {
    DeletedPod& deleted = facts.deleted_with_fault[name];
    if (time >= deleted.time) deleted = {uid, time, Quoted(event.TextAt("message"))};
  }
}

WorkloadFacts ReadPods(Cluster& cluster, const Workload& workload) {
  WorkloadFacts facts;
  const auto add = [&](const doc::Value& pod) {
    if (!Owns(workload, pod)) return;
    const doc::Value& metadata = pod.At("metadata");
    facts.pods[metadata.TextAt("name")] = {
        .state = StateOf(workload, pod),
        .has_healthy_gpu = HasGpuThatIs(pod, "Healthy") && !HasGpuThatIs(pod, "Unknown"),
        .uid = metadata.TextAt("uid")};
    const std::string created = metadata.TextAt("creationTimestamp");
    facts.last_creation = std::max(facts.last_creation, created.substr(0, created.find('Z')));
  };
  const std::string path =
      workload.Folder() + "/pods?limit=500&labelSelector=" + UrlEscaped(SelectorOf(workload));
  facts.pods_error = cluster.ForEach("pods", path, kWorkloadPodFields, add).error;
  return facts;
}

WorkloadFacts ReadFacts(Cluster& cluster, const Workload& workload) {
  WorkloadFacts facts = ReadPods(cluster, workload);
  const auto add = [&](const doc::Value& event) { AddEvent(workload, event, facts); };
  facts.events_error =
      cluster.ForEach("events", workload.Folder() + "/events?limit=500", kEventFields, add).error;
  // The pods of the Job train-1 have the same names as those of index 1 of the Job train.
  auto& deleted = facts.deleted_with_fault;
  for (const std::string& pod : facts.created_by_others) deleted.erase(pod);
  if (deleted.empty()) return facts;
  cluster.ForEach("pods", workload.Folder() + "/pods?limit=500",
                  "{metadata: {name, namespace, uid}}", [&deleted](const doc::Value& pod) {
                    const auto found = deleted.find(pod.At("metadata").TextAt("name"));
                    if (found != deleted.end() &&
                        IsSamePod(found->second.uid, pod.At("metadata").TextAt("uid")))
                      deleted.erase(found);
                  });
  return facts;
}

bool LacksPods(const Workload& workload) {
  if (workload.kind == kJob) return JobLacksPods(workload.object);
  // Older controllers do not update the status while they fail to create pods.
  const auto generation = workload.object.At("metadata").At("generation").AsInt();
  if (workload.Count("observedGeneration") < generation.value_or(0)) return true;
  return workload.Count(workload.kind == kDaemonSet ? "currentNumberScheduled" : "replicas") <
         workload.wanted();
}

// With maxSurge, a DaemonSet needs more pods than nodes, and its status does not count those.
bool MayLackSurgePods(const Workload& workload) {
  return workload.kind == kDaemonSet && !workload.is_updated();
}

// Why the workload cannot create pods now, in the words of Kubernetes.
std::optional<std::string> RefusalOf(const Workload& workload, const WorkloadFacts& facts) {
  if (workload.kind == kDeployment) {
    const doc::Value& pods = ConditionOf(workload.object, "ReplicaFailure");
    if (pods.TextAt("status") == "True" && pods.TextAt("reason") == "FailedCreate")
      return pods.TextAt("message");
    const doc::Value& sets = ConditionOf(workload.object, "Progressing");
    if (sets.TextAt("reason") == "ReplicaSetCreateError") return sets.TextAt("message");
  } else if (!facts.refusal.is_null() && !facts.has_created_since(facts.refusal) &&
             (LacksPods(workload) || MayLackSurgePods(workload))) {
    return facts.refusal.TextAt("message");
  }
  return std::nullopt;
}

std::string DescribeCommand(const Workload& workload) {
  return fmt::format("kubectl describe {} {}", ToLower(workload.kind.name),
                     PodName(workload.object));
}

// For a workload without a pod to explain.
Answer ExplainAbsence(const Workload& workload, const WorkloadFacts& facts) {
  const std::string_view kind = workload.kind.name;
  if (!facts.pods_error.empty()) {
    return {.text = fmt::format("the pods of this {} cannot be read", kind),
            .next_step = DescribeCommand(workload)};
  }
  if (workload.object.At("spec").At("parallelism").AsInt() == 0 &&
      OutcomeOfJob(workload.object).empty()) {
    return {.text = "this Job starts no pods, because its parallelism is 0",
            .next_step = "raise spec.parallelism: kubectl edit job " + PodName(workload.object)};
  }
  // A DaemonSet's numbers are also 0 until its controller has seen it.
  if (workload.kind == kJob || workload.wanted() > 0 ||
      (workload.kind == kDaemonSet && workload.Count("observedGeneration") == 0)) {
    return {.text = fmt::format("this {} has no pods", kind),
            .next_step = DescribeCommand(workload)};
  }
  if (workload.kind == kDaemonSet) {
    return {.text = "this DaemonSet runs no pods, because no node is eligible",
            .next_step = fmt::format("compare its nodeSelector, node affinity and tolerations with "
                                     "the nodes' labels and taints: `{}`",
                                     DescribeCommand(workload))};
  }
  return {.text = fmt::format("this {} is scaled to 0 replicas", kind),
          .next_step = fmt::format(
              "unless an autoscaler manages it, scale it up: `kubectl scale {} {} --replicas=1`",
              ToLower(kind), PodName(workload.object))};
}

// What the workload's own status says. Empty for a Job without an outcome.
std::string StatusText(const Workload& workload) {
  if (workload.kind == kJob) return OutcomeOfJob(workload.object);
  if (workload.wanted() == 0) return "";
  std::string text =
      fmt::format("{} wants {} {}, and has {} ready", workload.Title(), workload.wanted(),
                  workload.wanted() == 1 ? "pod" : "pods", workload.Count(workload.kind.ready_key));
  if (!workload.is_updated())
    text += fmt::format(" and {} up to date", workload.Count(workload.kind.updated_key));
  if (workload.object.At("spec").At("paused").AsBool() == true) {
    text += ". Its rollout is paused";
  } else if (ConditionOf(workload.object, "Progressing").TextAt("reason") ==
             "ProgressDeadlineExceeded") {
    text += ". Its rollout has exceeded its progress deadline";
  }
  return text;
}

void AddDeletedPods(const WorkloadFacts& facts, std::vector<std::string>& details) {
  if (facts.deleted_with_fault.empty()) return;
  const auto names = std::views::keys(facts.deleted_with_fault);
  const auto pods = std::views::values(facts.deleted_with_fault);
  details.push_back("Deleted pods whose events report a GPU fault: " +
                    FirstOf(std::vector<std::string>(names.begin(), names.end())));
  details.push_back("The newest says: " + std::ranges::max(pods, {}, &DeletedPod::time).message);
}

}  // namespace

const WorkloadKind* WorkloadKindNamed(std::string_view type) {
  const std::string given = ToLower(type), first = given.substr(0, given.find('.'));
  const std::string rest = given.substr(first.size());
  for (const WorkloadKind* kind : {&kJob, &kDeployment, &kStatefulSet, &kDaemonSet}) {
    const std::string singular = ToLower(kind->name), group = fmt::format(".{}", kind->group);
    if ((first == singular || first == singular + "s" || first == kind->short_name) &&
        (rest.empty() || rest == group || rest == ".v1" + group))
      return kind;
  }
  return nullptr;
}

kube::ApiResponse ReadWorkload(Cluster& cluster, const WorkloadKind& kind,
                               const std::string& name_space, const std::string& name) {
  return cluster.Get(fmt::format("the {}", kind.name),
                     fmt::format("/apis/{}/v1/namespaces/{}/{}s/{}", kind.group,
                                 UrlEscaped(name_space), ToLower(kind.name), name));
}

WorkloadAnswer ExplainWorkload(Cluster& cluster, const WorkloadKind& kind,
                               const doc::Value& object) {
  if (ConditionOf(object, "Complete").TextAt("status") == "True")
    return {.answer = {.text = "this Job has completed"}};

  const Workload workload{kind, object};
  const WorkloadFacts facts = ReadFacts(cluster, workload);
  std::map<PodState, std::vector<std::string>> pods;
  for (const auto& [name, pod] : facts.pods) pods[pod.state].push_back(name);
  const std::string status = StatusText(workload);
  const std::optional<std::string> refusal = RefusalOf(workload, facts);
  const bool wants_none = kind != kJob && workload.wanted() == 0;
  // A quota can make a Job miss its deadline.
  const bool has_never_run =
      kube::ItemWith(object.At("status").At("conditions"), "reason", "DeadlineExceeded").is_map() &&
      pods.empty() && !facts.has_created_since(facts.refusal);
  WorkloadAnswer result;
  if (object.At("spec").At("suspend").AsBool() == true && status.empty()) {
    result.answer = ExplainSuspendedJob(object);
  } else if (refusal && !pods.contains(PodState::kGpuFault)) {
    result.answer = {
        .text = workload.Title() + " cannot create its pods",
        .next_step = StepForRefusal(*refusal) + ". Then wait for the controller to retry"};
    result.is_missing = true;
  } else if (pods.empty() || (wants_none && pods.begin()->first > PodState::kRunning)) {
    result.answer = ExplainAbsence(workload, facts);
  } else {
    result.pod = pods.begin()->second.front();
  }

  std::vector<std::string>& details = result.answer.details;
  if (result.is_missing) {
    details.push_back((kind == kDeployment ? "Its status says: " : "An event says: ") +
                      Quoted(*refusal));
  } else if (refusal || (!facts.refusal.is_null() && (LacksPods(workload) || has_never_run))) {
    const std::string message = refusal.value_or(facts.refusal.TextAt("message"));
    details.push_back(
        fmt::format("{} lacks pods, and one was refused earlier: {}. If that recurs, {}",
                    workload.Title(), Quoted(message), StepForRefusal(message)));
  }
  if (!status.empty()) details.push_back(status);
  for (const auto& [state, names] : pods) {
    details.push_back(
        fmt::format("Pods of {}, {}: {}", workload.Title(), kStateTexts[std::to_underlying(state)],
                    state < PodState::kRunning ? FirstOf(names) : fmt::to_string(names.size())));
  }
  AddDeletedPods(facts, details);
  if (!facts.pods_error.empty())
    details.push_back(fmt::format("Not known: the {}'s pods: {}", kind.name, facts.pods_error));
  if (!facts.events_error.empty() && result.pod.empty())
    details.push_back("Not known: events: " + facts.events_error);
  return result;
}

bool IsRefusalOutdated(Cluster& cluster, const std::string& name_space, const doc::Value& event) {
  const std::string type = event.At("involvedObject").TextAt("kind");
  const WorkloadKind* kind = type == kReplicaSet.name ? &kReplicaSet : WorkloadKindNamed(type);
  // Other projects, such as Volcano and OpenKruise, have kinds with the same names.
  const std::string version = event.At("involvedObject").TextAt("apiVersion");
  if (kind == nullptr || (!version.empty() && version != fmt::format("{}/v1", kind->group)))
    return false;
  const kube::ApiResponse owner = ReadWorkload(
      cluster, *kind, name_space, kube::CheckedName(event.At("involvedObject").TextAt("name")));
  if (!owner.ok()) return owner.status == 404;
  const Workload workload{*kind, owner.body};
  if (LacksPods(workload)) return false;
  return !MayLackSurgePods(workload) || ReadPods(cluster, workload).has_created_since(event);
}

}  // namespace ndp::kubectl
