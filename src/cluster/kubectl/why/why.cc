#include "kubectl/why/why.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "config/deployment.h"
#include "kube/object.h"

namespace ndp::kubectl {
namespace {

bool IsWord(std::string_view text) { return IsDns1123Subdomain(ToLower(text)); }

// As an argument of kubectl.
std::string PodName(const doc::Value& pod) {
  const doc::Value& metadata = pod.At("metadata");
  return fmt::format("-n {} {}", metadata.TextAt("namespace"), metadata.TextAt("name"));
}
std::string NodeOf(const doc::Value& pod) { return pod.At("spec").TextAt("nodeName"); }

// Containers and init containers.
std::vector<doc::Value> Containers(const doc::Value& part, const char* all, const char* init) {
  std::vector<doc::Value> containers = part.At(init).items();
  std::ranges::copy(part.At(all).items(), std::back_inserter(containers));
  return containers;
}

std::vector<doc::Value> ContainersOf(const doc::Value& pod) {
  return Containers(pod.At("spec"), "containers", "initContainers");
}

std::vector<doc::Value> StatusesOf(const doc::Value& pod) {
  return Containers(pod.At("status"), "containerStatuses", "initContainerStatuses");
}

// What plugins for GPUs put into the environment; a pod that sets it itself replaces that.
std::string OwnVisibleDevices(const doc::Value& container) {
  return kube::ItemWith(container.At("env"), "name", "NVIDIA_VISIBLE_DEVICES").TextAt("value");
}

Answer AsksForNone(const PodFacts& facts) {
  if (IsOfPlugin(facts.pod)) {
    return {.text = "it is a pod of the device plugin, and needs no GPU of its own",
            .next_step = NodeOf(facts.pod).empty()
                             ? "kubectl describe pod " + PodName(facts.pod)
                             : fmt::format("kubectl ndp node {} status", NodeOf(facts.pod))};
  }
  if (!facts.pod.At("spec").At("resourceClaims").items().empty()) {
    return {.text = "it asks for no GPU: its resource claims are for other devices",
            .next_step = "kubectl describe resourceclaim -n " +
                         facts.pod.At("metadata").TextAt("namespace")};
  }
  Answer answer{.text = "no container asks for a GPU, so none gets one",
                .next_step =
                    "add `resources: {limits: {nvidia.com/gpu: 1}}` to the container, and "
                    "create the pod again"};
  for (const doc::Value& container : ContainersOf(facts.pod)) {
    if (OwnVisibleDevices(container).empty()) continue;
    answer.details.push_back(fmt::format(
        "Container {} sets NVIDIA_VISIBLE_DEVICES. That reserves no GPU, and other pods "
        "can use the same one",
        container.TextAt("name")));
  }
  return answer;
}

// Only a kubelet that has just started rejects a pod that has run, and only for a container that
// does not run any more.
bool RanBefore(const PodFacts& facts) {
  if (!NewestEvent(facts.events, {"Started"}).is_null()) return true;
  // Events last an hour, and a rejection keeps only the start time of the old status. A new pod is
  // rejected at its start time, but the clocks of node and API server may differ.
  constexpr Duration kClockError = std::chrono::minutes(5);
  const auto started = ParseWallTime(facts.pod.At("status").TextAt("startTime"));
  const auto& writers = facts.pod.At("metadata").At("managedFields").items();
  return started && std::ranges::any_of(writers, [&](const doc::Value& writer) {
           const auto written = ParseWallTime(writer.TextAt("time"));
           return writer.At("fieldsV1").At("f:status").Find("f:reason") != nullptr && written &&
                  *written > *started + kClockError;
         });
}

void ExplainReboot(const PodFacts& facts, Answer& answer) {
  const bool had_list = facts.pod.At("status").TextAt("message").contains("no longer healthy");
  answer.text = fmt::format(
      "it was lost in a reboot of node {}, or a restart of its kubelet: {}", NodeOf(facts.pod),
      had_list ? "its GPU was Unhealthy, or the driver or the order of the GPUs had changed"
               : "no device plugin offered a Healthy GPU yet");
  const auto& plugin = facts.plugin.report;
  if (!had_list && plugin &&
      config::DeploymentIn(plugin->settings) == config::Deployment::kGpuOperator &&
      plugin->settings.At("driver-root").TextAt("value") != "/") {
    answer.next_step +=
        ". The GPU Operator's driver starts after the kubelet, so only an owner such as a Job or a "
        "Deployment brings GPU pods back after a reboot";
    return;
  }
  answer.next_step +=
      had_list
          ? ". The plugin's log has the cause; docs/reboots.md says which pods survive such changes"
          : ". To prevent this, install the package ndp on the node: its service starts before the "
            "kubelet. If the node has it, see docs/reboots.md";
}

// The scheduler's binding leaves no managed field.
bool SetsNodeName(const doc::Value& pod) {
  return std::ranges::any_of(
      pod.At("metadata").At("managedFields").items(), [](const doc::Value& writer) {
        return writer.At("fieldsV1").At("f:spec").Find("f:nodeName") != nullptr;
      });
}

// Only the scheduler makes the claim for a resource name.
bool SkippedSchedulerOnDra(const PodFacts& facts) {
  return facts.plugin.report && facts.plugin.report->uses_dra && !RequestOf(facts.pod).empty() &&
         !facts.pod.At("status").At("extendedResourceClaimStatus").is_map() &&
         SetsNodeName(facts.pod);
}

// A pod with nodeName can only use a claim that another pod has got through the scheduler.
bool SkippedSchedulerWithClaim(const PodFacts& facts) {
  return SetsNodeName(facts.pod) && std::ranges::any_of(facts.claims, [](const PodClaim& claim) {
           return claim.name.empty() || (claim.object.is_map() && ResultsOf(claim.object).empty());
         });
}

void ExplainNodeName(const PodFacts& facts, Answer& answer) {
  answer.text += ": it sets nodeName, and with DRA only the scheduler can give it a GPU";
  answer.next_step = fmt::format(
      "create it again with `nodeSelector: {{kubernetes.io/hostname: {}}}` in place of nodeName",
      NodeOf(facts.pod));
}

// The node's kubelet has refused it. Such a pod never starts.
Answer Rejected(const PodFacts& facts) {
  const doc::Value& status = facts.pod.At("status");
  const std::string reason = status.TextAt("reason"), message = status.TextAt("message");
  const std::string node = NodeOf(facts.pod);
  Answer answer{.text = fmt::format("it has failed: {}", IsWord(reason) ? reason : "see its log"),
                .next_step = fmt::format("kubectl logs {} --all-containers", PodName(facts.pod))};
  if (!message.empty()) answer.details.push_back("The kubelet says: " + WithoutAdvice(message));
  std::string meaning;
  if (reason == "UnexpectedAdmissionError") {
    meaning = message.contains("unregistered") ? "the device plugin was not registered"
              : message.contains("no healthy devices")
                  ? "no device was Healthy; the device plugin may just have started"
              : message.contains("no longer healthy")   ? "its device had become Unhealthy"
              : message.contains("devices unavailable") ? "too few devices were free and Healthy"
                                                        : "the devices could not be handed out";
  } else if (reason.starts_with("OutOf")) {
    meaning = fmt::format("it did not have enough {} free", reason.substr(5));
  } else if (reason == "TopologyAffinityError") {
    meaning = "its topology manager found no devices and CPUs that are close enough together";
  } else {
    return answer;
  }
  answer.text = fmt::format("node {} has rejected it: at that moment, {}", node, meaning);
  const auto& owners = facts.pod.At("metadata").At("ownerReferences").items();
  answer.next_step = owners.empty() ? "a rejected pod never starts: delete it and create it again"
                                    : "none if its owner has created a new pod. You can delete "
                                      "this one, because a rejected pod never starts";
  const bool about_gpus = message.contains("nvidia.com/");
  if (about_gpus && SkippedSchedulerOnDra(facts)) {
    answer.text = fmt::format("node {} has rejected it", node);
    ExplainNodeName(facts, answer);
  } else if (message.contains("maximum request size")) {
    answer.text =
        fmt::format("node {} has rejected it: a container may ask for only one share", node);
    answer.next_step = "create it again with a limit of 1; more shares give no more of the GPU";
  } else if (about_gpus && reason.starts_with("OutOf") &&
             status.At("extendedResourceClaimStatus").is_map()) {
    answer.next_step +=
        ". A kubelet before 1.36 rejects all such pods on a node with DRA: upgrade it, or set "
        "dra.oneGpuClass=false in your values file and upgrade the chart";
  } else if (reason == "UnexpectedAdmissionError" && about_gpus && RanBefore(facts)) {
    ExplainReboot(facts, answer);
  }
  for (const doc::Value& owner : owners) {
    answer.details.push_back("Its owner is " +
                             Quoted(owner.TextAt("kind") + " " + owner.TextAt("name")));
  }
  return answer;
}

// "OOMKilled, exit code 137"
std::string EndText(const doc::Value& terminated) {
  const std::string message = terminated.TextAt("message");
  return fmt::format("{}, exit code {}{}", terminated.TextAt("reason"),
                     terminated.TextAt("exitCode"),
                     message.empty() ? "" : ", with the message " + Quoted(message));
}

struct StartProblem {
  std::string reason;
  std::string detail;
  bool is_of_claim = false;
  std::string runtime_error = {};  // never what the container has written itself
  std::string last_words = {};     // of the container, or the end of its log
  bool has_ended = false;

  bool is_of_runtime() const { return !runtime_error.empty(); }
};

StartProblem ProblemOfEnded(const doc::Value& container, const doc::Value& ended,
                            const std::string& reason) {
  return {.reason = reason,
          .detail = fmt::format("{}: {}", container.TextAt("name"), EndText(ended)),
          .runtime_error = ended.TextAt("reason") == "StartError" ? ended.TextAt("message") : "",
          .last_words = ended.TextAt("message"),
          .has_ended = true};
}

std::optional<StartProblem> ProblemOf(const doc::Value& container) {
  const doc::Value& state = container.At("state");
  const doc::Value& ended = state.At("terminated");
  if (!ended.is_null() && ended.TextAt("exitCode") != "0")
    return ProblemOfEnded(container, ended, "Error");
  const std::string reason = state.At("waiting").TextAt("reason"),
                    message = state.At("waiting").TextAt("message");
  if (reason.empty() || reason == "ContainerCreating" || reason == "PodInitializing")
    return std::nullopt;
  // The reason why it ended is more helpful than that it starts again.
  const doc::Value& before = container.At("lastState").At("terminated");
  if (reason == "CrashLoopBackOff" && !before.is_null())
    return ProblemOfEnded(container, before, reason);
  return StartProblem{
      .reason = reason,
      .detail = fmt::format("{}: {}: {}", container.TextAt("name"), reason, Quoted(message)),
      .runtime_error = reason.ends_with("ContainerError") ? message : ""};
}

// Why containers do not start now.
std::optional<StartProblem> FindStartProblem(const PodFacts& facts) {
  bool any_started = false;
  std::vector<StartProblem> problems;
  for (const doc::Value& container : StatusesOf(facts.pod)) {
    const doc::Value& state = container.At("state");
    any_started |= !state.At("terminated").is_null() || !state.At("running").is_null();
    if (auto problem = ProblemOf(container)) problems.push_back(*std::move(problem));
  }
  // One container may crash only because the runtime cannot start another.
  std::ranges::stable_partition(problems, &StartProblem::is_of_runtime);
  if (!problems.empty()) return problems.front();
  // Only events tell what fails before that, and they stay when it is over.
  if (any_started || facts.pod.At("status").TextAt("phase") == "Running") return std::nullopt;
  const doc::Value event =
      NewestEvent(facts.events, {"Failed*", "NetworkNotReady", "SuccessfulAttachVolume", "Pulling",
                                 "Pulled", "Created", "Started", "Failed"});
  const std::string reason = event.TextAt("reason"), message = event.TextAt("message");
  const bool has_sandbox =
      ConditionOf(facts.pod, "PodReadyToStartContainers").TextAt("status") == "True";
  const bool fails = (reason.starts_with("Failed") && reason != "FailedScheduling" &&
                      reason != "FailedToRetrieveImagePullSecret") ||
                     reason == "NetworkNotReady";
  if (!fails || (has_sandbox && reason != "Failed")) return std::nullopt;
  return StartProblem{
      .reason = {},
      .detail = "An event says: " + Quoted(message),
      .is_of_claim = reason == "FailedPrepareDynamicResources",
      .runtime_error = reason == "FailedCreatePodSandBox" || reason == "Failed" ? message : ""};
}

// Without its class, a pod may lose its sandbox, or start without a GPU.
std::string NextStepWithoutRuntime(const PodFacts& facts) {
  const std::string name = facts.pod.At("spec").TextAt("runtimeClassName");
  if (!name.starts_with("nvidia"))
    return "install that runtime on the node, or keep the pod to nodes that have it";
  if (IsOfPlugin(facts.pod)) {
    return "remove runtimeClassName from ndp's values, and set deviceListStrategy=auto; or install "
           "NVIDIA's container toolkit on the node, and add its runtime with `nvidia-ctk runtime "
           "configure`";
  }
  const std::string strategy = facts.strategy();
  if (strategy == "driver-mounts" || strategy == "cdi-mounts" || strategy.contains("cdi-cri")) {
    return "remove runtimeClassName from the pod, because ndp does not need it, or install "
           "NVIDIA's container toolkit on the node";
  }
  return "install NVIDIA's container toolkit on the node, and add its runtime with `nvidia-ctk "
         "runtime configure`";
}

Answer DoesNotStart(const PodFacts& facts, const StartProblem& found) {
  const std::string node = NodeOf(facts.pod);
  Answer answer{.text = fmt::format("it does not start on node {}", node),
                .details = {found.detail},
                .next_step = fmt::format("kubectl describe pod {}", PodName(facts.pod))};
  // The container's own command follows these words.
  const std::string problem = found.runtime_error.substr(0, found.runtime_error.find("exec: \""));
  if (auto known = problem.empty() ? ExplainCudaError(found.last_words)
                                   : ExplainRuntimeError(facts, problem)) {
    known->details = answer.details;
    return *known;
  }
  if (auto hidden =
          found.has_ended && !found.is_of_runtime() ? ExplainHiddenMps(facts) : std::nullopt) {
    hidden->details = answer.details;
    return *hidden;
  }
  if (found.is_of_claim) {
    answer.text = fmt::format("node {} has not prepared the devices of its claim", node);
    answer.next_step =
        facts.plugin.absent
            ? "check that the plugin runs: kubectl ndp"
            : "remove the cause that the event names. The kubelet tries again within 90 seconds";
    if (found.detail.contains("not supported") || found.detail.contains("maximum request size")) {
      answer.next_step =
          "a claim cannot be changed: delete the pod and the claim, which keep the GPU, and create "
          "them again without what the event names";
    }
    if (SkippedSchedulerWithClaim(facts)) ExplainNodeName(facts, answer);
  } else if (problem.contains("no runtime for") || problem.contains("RuntimeHandler") ||
             problem.contains("failed to find runtime handler")) {
    answer.text = fmt::format("node {} does not have the runtime of its RuntimeClass \"{}\"", node,
                              facts.pod.At("spec").TextAt("runtimeClassName"));
    answer.next_step = NextStepWithoutRuntime(facts);
  } else if (problem.contains("unresolvable CDI devices")) {
    answer.text = fmt::format("the container runtime of node {} does not know the GPU", node);
    answer.next_step =
        "check that the runtime reads ndp's CDI directory (cdi.specDir in the chart); see "
        "docs/reference/cdi.md";
  } else if (problem.contains("nvidia-container-cli") && problem.contains("requirement error")) {
    answer.text = "NVIDIA's container toolkit refuses its image";
    answer.next_step = "take an image whose NVIDIA_REQUIRE_ variables this GPU and driver meet";
  } else if (problem.contains("nvidia-container-cli")) {
    answer.text = fmt::format("NVIDIA's container toolkit cannot use the driver of node {}", node);
    answer.next_step = "run nvidia-smi on the node; if it fails, repair the driver";
  } else if (found.reason.contains("Image")) {
    answer.text = "its image cannot be pulled; this is not about GPUs";
  } else if (found.reason == "Error" && found.runtime_error.empty()) {
    answer.text = "one of its containers has ended with an error";
    answer.next_step = fmt::format("kubectl logs {} --all-containers", PodName(facts.pod));
  } else if (found.reason == "CrashLoopBackOff" && found.runtime_error.empty()) {
    answer.text = "its program ends again and again";
    if (!IsOfPlugin(facts.pod)) {
      answer.details.emplace_back(
          "If its log has CUDA error 35, 803 or 804, see docs/troubleshooting.md");
    }
    answer.next_step = fmt::format("kubectl logs {} --previous", PodName(facts.pod));
  }
  return answer;
}

// The GPUs that the containers have, as the kubelet tells it from Kubernetes 1.36 on.
struct ReceivedDevice {
  std::string text;
  std::string health;  // Healthy, Unhealthy or Unknown
};
std::vector<ReceivedDevice> ReceivedDevices(const PodFacts& facts) {
  const auto gpu_index = [&facts](const std::string& id) -> std::string {
    if (!facts.plugin.report) return {};
    for (const report::GpuReport& gpu : facts.plugin.report->gpus) {
      if (!gpu.uuid.empty() && id.starts_with(gpu.uuid)) return fmt::format(" (GPU {})", gpu.index);
    }
    return {};
  };
  std::vector<ReceivedDevice> devices;
  for (const doc::Value& container : StatusesOf(facts.pod)) {
    for (const doc::Value& resource : container.At("allocatedResourcesStatus").items()) {
      const std::string name = resource.TextAt("name");
      const bool is_gpu =
          KindOf(name) != ResourceKind::kOther && !facts.other_devices.contains(name);
      for (const doc::Value& device : resource.At("resources").items()) {
        const std::string id = device.TextAt("resourceID"), health = device.TextAt("health");
        const bool of_claim = id.contains("gpu.nvidia.com/");
        if (!is_gpu && !(name.starts_with("claim:") && of_claim)) continue;
        const std::string what = of_claim ? ClaimedDeviceText(facts, id)
                                          : fmt::format("{} {}{}", name, id, gpu_index(id));
        devices.push_back(
            {.text = fmt::format("Container {} has {}: {}", container.TextAt("name"), what, health),
             .health = health});
      }
    }
  }
  return devices;
}

// After a change of names, shares or the API, or beside a lost GPU, a pod's device is Unhealthy
// although it works.
bool WaitsForPod(const PodFacts& facts) {
  const auto& plugin = facts.plugin.report;
  if (!plugin) return false;
  const std::string uid = facts.pod.At("metadata").TextAt("uid");
  return std::ranges::any_of(plugin->conditions, [&](const report::ConditionReport& each) {
    if (each.reason == Reason::kLegacyHookFails) return true;
    return (each.reason == Reason::kHeldByPod || each.reason == Reason::kApiChanging) &&
           (std::ranges::count(each.pods, uid) > 0 || FaultTexts(*plugin).empty());
  });
}

// A program can also crash because of it, so this comes before other problems.
std::optional<Answer> HasBrokenGpu(const PodFacts& facts) {
  Answer answer{
      .text = fmt::format("it is on node {}, and its GPU is Unhealthy", NodeOf(facts.pod)),
      .next_step = fmt::format("delete the pod, so that its replacement gets another GPU: `kubectl "
                               "delete pod {}`; then repair this GPU; `kubectl ndp` says how",
                               PodName(facts.pod))};
  for (const PodClaim& claim : facts.claims) {
    if (claim.object.At("status").At("reservedFor").items().size() < 2) continue;
    answer.next_step = fmt::format(
        "delete all pods of the claim {} before new ones start, because it keeps its GPU until "
        "then. Then repair this GPU; `kubectl ndp` says how",
        claim.name);
  }
  const std::string uid = facts.pod.At("metadata").TextAt("uid");
  if (facts.plugin.report) answer.details = FaultTexts(*facts.plugin.report, uid);
  if (answer.details.empty() && WaitsForPod(facts)) return std::nullopt;
  for (const ReceivedDevice& device : ReceivedDevices(facts)) {
    if (device.health == "Unhealthy") answer.details.push_back(device.text);
  }
  if (answer.details.empty()) return std::nullopt;
  if (const auto problem = FindStartProblem(facts); problem && problem->is_of_runtime())
    answer.details.insert(answer.details.begin(), problem->detail);
  AddEviction(facts.events, answer);
  return answer;
}

Answer Failed(const PodFacts& facts) {
  Answer answer = Rejected(facts);
  if (!facts.pod.At("status").TextAt("reason").empty()) return answer;
  if (const auto broken = HasBrokenGpu(facts)) return *broken;
  if (const auto problem = FindStartProblem(facts); problem && problem->is_of_runtime())
    return DoesNotStart(facts, *problem);
  for (const doc::Value& container : StatusesOf(facts.pod)) {
    const doc::Value& ended = container.At("state").At("terminated");
    if (ended.is_null() || ended.TextAt("exitCode") == "0") continue;
    const StartProblem problem = ProblemOfEnded(container, ended, "");
    // A container that has not started has no log.
    if (ended.TextAt("reason") == "StartError" || ExplainCudaError(problem.last_words) ||
        ExplainHiddenMps(facts))
      return DoesNotStart(facts, problem);
    answer.details.push_back(problem.detail);
  }
  AddWarnings(facts.events, facts.pod.At("metadata").TextAt("name"), answer);
  return answer;
}

std::vector<std::string> GpusOfPod(const PodFacts& facts) {
  std::vector<std::string> gpus;
  if (!facts.plugin.report) return gpus;
  for (const report::GpuReport& gpu : facts.plugin.report->gpus) {
    if (HoldsGpu(facts.pod, gpu)) {
      gpus.push_back(fmt::format("It uses GPU {} ({})", gpu.index, gpu.name));
    }
  }
  return gpus;
}

// The kubelet's stored answer to Allocate no longer fits the node. The condition names a GPU, which
// other pods may share, so the pod must show a sign of it too.
std::optional<Answer> HasOutdatedAllocation(const PodFacts& facts) {
  const auto& plugin = facts.plugin.report;
  if (!plugin || !FaultTexts(*plugin, facts.pod.At("metadata").TextAt("uid")).empty())
    return std::nullopt;
  const auto problem = FindStartProblem(facts);
  const bool shows_sign =
      (problem && problem->reason.starts_with("CreateContainer")) ||
      std::ranges::count(ReceivedDevices(facts), "Unhealthy", &ReceivedDevice::health) > 0;
  for (const report::ConditionReport& condition : plugin->conditions) {
    if (condition.reason != Reason::kOutdatedAllocation) continue;
    const auto gpu =
        std::ranges::find(plugin->gpus, condition.target.gpu, &report::GpuReport::uuid);
    if (gpu == plugin->gpus.end() || !HoldsGpu(facts.pod, *gpu)) continue;
    if (!shows_sign && gpu->pods.size() > 1) continue;
    Answer answer{.text = fmt::format("the driver or the GPUs of node {} have changed since it got "
                                      "its GPU",
                                      NodeOf(facts.pod)),
                  .details = {"The device plugin says: " + condition.message},
                  .next_step = "delete the pod, and create it again"};
    if (problem) answer.details.push_back(problem->detail);
    return answer;
  }
  return std::nullopt;
}

// Whether the report would name a pod that holds a GPU.
bool NamesAllHolders(const report::NodeReport& plugin) {
  return plugin.driver.platform == "nvml" &&
         std::ranges::none_of(plugin.gpus, [](const report::GpuReport& gpu) {
           return gpu.pods.empty() && gpu.occupancy != report::Occupancy::kFree;
         });
}

// The plugin does not list such a pod as the user of a GPU.
bool HasAdminAccess(const PodClaim& claim) {
  return std::ranges::any_of(claim.object.At("spec").At("devices").At("requests").items(),
                             [](const doc::Value& request) {
                               return request.At("exactly").At("adminAccess").AsBool() == true;
                             });
}

bool ForgetsItsClaims(const PodFacts& facts) {
  return !facts.claims.empty() && RequestOf(facts.pod).empty() &&
         std::ranges::all_of(ContainersOf(facts.pod), [](const doc::Value& container) {
           return container.At("resources").At("claims").items().empty();
         });
}

Answer Runs(const PodFacts& facts) {
  const std::string pod = PodName(facts.pod), node = NodeOf(facts.pod);
  if (ForgetsItsClaims(facts)) {
    return {.text = "it has a claim, but no container uses it, so none has a GPU",
            .next_step = "name the claim in the container, under resources.claims"};
  }
  Answer answer{.text = fmt::format("it runs on node {}, and nothing is wrong with its GPU", node),
                .next_step = fmt::format("if it sees no GPU: kubectl exec {} -- nvidia-smi", pod)};
  const std::vector<ReceivedDevice> devices = ReceivedDevices(facts);
  const std::vector<std::string> held = GpusOfPod(facts);
  for (const ReceivedDevice& device : devices) answer.details.push_back(device.text);
  if (devices.empty()) answer.details = held;
  if (std::ranges::count(devices, "Unhealthy", &ReceivedDevice::health) > 0 && WaitsForPod(facts)) {
    const Condition* hook = facts.plugin.report->FindCondition(Reason::kLegacyHookFails);
    answer.details.push_back(
        "Unhealthy only keeps new pods off: " +
        (hook != nullptr
             ? hook->message
             : "the node has changed how it offers its GPUs, and this pod keeps its own"));
  }
  for (const auto explain : {ExplainMigMode, ExplainHiddenMps}) {
    if (auto found = explain(facts)) {
      found->details = answer.details;
      return *found;
    }
  }
  const auto& plugin = facts.plugin.report;
  // Without a plugin, the kubelet only repeats what it has heard last.
  const bool kubelet_knows =
      !devices.empty() && !facts.plugin.absent &&
      std::ranges::count(devices, "Healthy", &ReceivedDevice::health) == std::ssize(devices);
  const bool plugin_knows =
      !held.empty() || (plugin && !plugin->gpus.empty() && FaultTexts(*plugin).empty());
  if (!kubelet_knows && !plugin_knows) {
    answer.text = fmt::format("it runs on node {}; the state of its GPU is not known", node);
  }
  if (answer.details.empty() && plugin && NamesAllHolders(*plugin) &&
      std::ranges::none_of(facts.claims, HasAdminAccess)) {
    if (SkippedSchedulerOnDra(facts)) {
      answer.text = fmt::format("it runs on node {} without a GPU", node);
      ExplainNodeName(facts, answer);
      return answer;
    }
    answer.text =
        fmt::format("it runs on node {}, but the device plugin finds no GPU that it holds", node);
    answer.next_step = "if it sees no GPU, delete it and create it again";
    return answer;
  }
  const std::string strategy = facts.strategy();
  for (const doc::Value& container : ContainersOf(facts.pod)) {
    const std::string name = container.TextAt("name"), own = OwnVisibleDevices(container);
    const bool asks =
        !container.At("resources").At("claims").items().empty() ||
        !RequestOf(doc::MapOf({{"spec", doc::MapOf({{"containers", std::vector{container}}})}}))
             .empty();
    if (!asks) answer.details.push_back(fmt::format("Container {} asks for no GPU", name));
    const bool has_whole_node = plugin && !held.empty() && held.size() == plugin->gpus.size();
    if (asks && !has_whole_node && container.At("securityContext").TextAt("privileged") == "true") {
      ExplainPrivileges(name, answer);
      return answer;
    }
    // Only NVIDIA's runtime reads the variable.
    const bool ignored =
        strategy == "driver-mounts" && facts.pod.At("spec").TextAt("runtimeClassName").empty();
    if (!asks || own.empty() || ignored) continue;
    answer.text = fmt::format(
        "it runs, but may see the wrong GPUs or none: container {} sets "
        "NVIDIA_VISIBLE_DEVICES{}, which can replace what the device plugin has chosen",
        name, own == "all" || own == "none" || own == "void" ? "=" + own : "");
    answer.next_step = "remove NVIDIA_VISIBLE_DEVICES from the pod";
    return answer;
  }
  if (strategy.contains("envvar") && std::ranges::count(facts.runtimes, "nvidia") > 0 &&
      facts.pod.At("spec").TextAt("runtimeClassName").empty()) {
    answer.next_step =
        "if it sees no GPU, set `runtimeClassName: nvidia`: this node needs NVIDIA's runtime, "
        "which may not be the default one";
  }
  ExplainDelivery(facts, answer);
  return answer;
}

}  // namespace

std::string PodFacts::strategy() const {
  if (plugin.report && plugin.report->uses_dra) return "cdi-cri";
  return plugin.report && plugin.report->device_list ? plugin.report->device_list->strategy : "";
}

Answer ExplainPod(const PodFacts& facts) {
  const std::string phase = facts.pod.At("status").TextAt("phase");
  DeviceCounts wanted = RequestOf(facts.pod);
  const bool is_deleted = !facts.pod.At("metadata").At("deletionTimestamp").is_null();
  if (is_deleted && !NodeOf(facts.pod).empty() && !(wanted.empty() && facts.claims.empty()))
    return ExplainDeletedPod(facts);
  if (phase == "Succeeded") return {.text = "it has ended without an error"};
  if (wanted.empty() && facts.claims.empty()) {
    const auto problem = FindStartProblem(facts);
    const bool comes_first = problem && (problem->is_of_runtime() || IsOfPlugin(facts.pod));
    return comes_first ? DoesNotStart(facts, *problem) : AsksForNone(facts);
  }
  if (phase == "Failed") return Failed(facts);
  std::erase_if(wanted,
                [&facts](const auto& each) { return facts.other_devices.contains(each.first); });
  if (wanted.empty() && facts.claims.empty()) {
    return {.text = "none of the devices that it asks for is known to be a GPU",
            .next_step = "kubectl describe pod " + PodName(facts.pod)};
  }
  if (NodeOf(facts.pod).empty()) return ExplainWaitingPod(facts, wanted);
  if (facts.node_is_gone) {
    return {.text = fmt::format("its node {} does not exist", NodeOf(facts.pod)),
            .next_step = "delete the pod, and create it again"};
  }
  if (facts.node && !facts.node->ready) {
    return {.text = fmt::format("it is on node {}, which is not ready", facts.node->name),
            .details = {facts.node->fault},
            .next_step = "check the kubelet on the node. If the node is lost, delete the pod"};
  }
  if (const auto outdated = HasOutdatedAllocation(facts)) return *outdated;
  if (const auto broken = HasBrokenGpu(facts)) return *broken;
  if (const auto problem = FindStartProblem(facts)) return DoesNotStart(facts, *problem);
  if (phase == "Pending" && facts.knows_events) {
    const bool pulls =
        NewestEvent(facts.events, {"Pulling", "Pulled"}).TextAt("reason") == "Pulling";
    return {.text = fmt::format("it is starting on node {}{}", NodeOf(facts.pod),
                                pulls ? ": its image is being pulled" : ""),
            .next_step = "ask again in a minute"};
  }
  if (phase != "Running") {
    return {.text = fmt::format("it is on node {}; why it does not run is not known",
                                NodeOf(facts.pod)),
            .next_step = "kubectl describe pod " + PodName(facts.pod)};
  }
  return Runs(facts);
}

}  // namespace ndp::kubectl
