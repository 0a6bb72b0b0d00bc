// Why a pod has failed, or was rejected by its node.
#include <fmt/format.h>

#include <algorithm>
#include <iterator>

#include "base/path.h"
#include "base/text.h"
#include "config/deployment.h"
#include "kubectl/why/known_errors.h"
#include "kubectl/why/pod_on_node.h"

namespace ndp::kubectl {
namespace {

bool IsWord(std::string_view text) { return IsDns1123Subdomain(ToLower(text)); }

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

// docs/reboots.md lists the pods that the systemd service cannot save.
std::string HowToSurviveReboots(const PodFacts& facts) {
  const auto& plugin = facts.plugin.report;
  const std::string root = plugin ? plugin->settings.At("driver-root").TextAt("value") : "";
  const auto uses_mps = [wanted = RequestOf(facts.pod)](const report::GpuReport& gpu) {
    return std::ranges::any_of(gpu.sharing, [&wanted](const report::SharingReport& each) {
      return each.strategy == "mps" && wanted.contains(each.resource);
    });
  };
  const char* late = nullptr;
  if (plugin && std::ranges::any_of(plugin->gpus, uses_mps)) late = "MPS";
  if (CleanPath(root) == "/run/nvidia/driver" ||
      (plugin && root != "/" &&
       config::DeploymentIn(plugin->settings) == config::Deployment::kGpuOperator))
    late = "The GPU Operator's driver";
  if (plugin && plugin->uses_dra) return "The node now uses DRA, which prevents this";
  if (late != nullptr) {
    return fmt::format(
        "{} starts after the kubelet, so only an owner such as a Job or a Deployment recreates GPU "
        "pods after a reboot",
        late);
  }
  if (plugin && plugin->settings_from_pod)
    return "The node runs ndp's systemd service; docs/reboots.md says which pods it cannot save";
  // Until the plugin has found a driver, its root is only the default.
  const bool is_on_host = root == "/" && plugin->driver.open;
  return fmt::format(
      "To prevent this, install the package ndp on the node{}: its systemd service starts before "
      "the kubelet. If the node has it, see docs/reboots.md",
      is_on_host ? "" : ", unless a pod installs the driver");
}

void ExplainReboot(const PodFacts& facts, Answer& answer) {
  const bool had_list = facts.pod.At("status").TextAt("message").contains("no longer healthy");
  answer.text = fmt::format(
      "it was lost in a reboot of node {}, or a restart of its kubelet: {}", NodeOf(facts.pod),
      had_list ? "its GPU was Unhealthy, or the driver or the order of the GPUs had changed"
               : "no device plugin advertised a Healthy GPU yet");
  answer.next_step +=
      had_list
          ? ". The plugin's log has the cause; docs/reboots.md says which pods survive such changes"
          : ". " + HowToSurviveReboots(facts);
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
  const auto known = ExplainKnownError(facts, ErrorSource::kAdmission, message);
  if (reason == "UnexpectedAdmissionError") {
    meaning = known ? known->text : "the devices could not be allocated";
    if (known) std::ranges::copy(known->details, std::back_inserter(answer.details));
  } else if (reason.starts_with("OutOf")) {
    meaning = fmt::format("it did not have enough {} free", reason.substr(5));
    if (reason.starts_with("OutOfnvidia.com/"))
      answer.details.push_back(SeeGuide("outofnvidiacomgpu"));
  } else if (reason == "TopologyAffinityError") {
    meaning = "its topology manager found no devices and CPUs that are close enough together";
  } else {
    return answer;
  }
  answer.text = fmt::format("node {} has rejected it: at that moment, {}", node, meaning);
  const auto& owners = facts.pod.At("metadata").At("ownerReferences").items();
  answer.next_step = !HasController(facts.pod)
                         ? "a rejected pod never starts: recreate it"
                         : "none if its owner has created a new pod. You can delete "
                           "this one, because a rejected pod never starts";
  const bool about_gpus = message.contains("nvidia.com/");
  if (about_gpus && SkippedSchedulerOnDra(facts)) {
    answer.text = fmt::format("node {} has rejected it", node);
    ExplainNodeName(facts, answer);
  } else if (known && !known->next_step.empty()) {
    answer.text = fmt::format("node {} has rejected it: {}", node, known->text);
    answer.next_step = known->next_step;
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

}  // namespace

Answer ExplainFailedPod(const PodFacts& facts, NodeView& view) {
  Answer answer = Rejected(facts);
  if (!facts.pod.At("status").TextAt("reason").empty()) return answer;
  if (const auto broken = HasBrokenGpu(facts, view)) return *broken;
  if (const auto problem = FindStartProblem(facts); problem && problem->is_of_runtime())
    return DoesNotStart(facts, *problem);
  std::vector<std::string> logs;
  for (const doc::Value& container : StatusesOf(facts.pod)) {
    const auto problem = ProblemOf(container);
    if (!problem || problem->log_arguments.empty()) continue;
    if (ExplainKnownError(facts, ErrorSource::kProgram, problem->last_words) ||
        ExplainHiddenMps(facts))
      return DoesNotStart(facts, *problem);
    logs.push_back(problem->log_arguments);
  }
  if (logs.size() == 1)
    answer.next_step = fmt::format("kubectl logs {} {}", PodName(facts.pod), logs.front());
  return answer;
}

}  // namespace ndp::kubectl
