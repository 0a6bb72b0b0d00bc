// Whether a running pod can use its GPUs.
#include <fmt/format.h>

#include <algorithm>

#include "kubectl/why/pod_on_node.h"

namespace ndp::kubectl {
namespace {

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

void ExplainNoGpuFound(const PodFacts& facts, Answer& answer) {
  const std::string node = NodeOf(facts.pod);
  if (SkippedSchedulerOnDra(facts)) {
    answer.text = fmt::format("it runs on node {} without a GPU", node);
    return ExplainNodeName(facts, answer);
  }
  answer.text =
      fmt::format("it runs on node {}, but the device plugin finds no GPU that it holds", node);
  answer.next_step = "if it sees no GPU, recreate it";
}

// Returns whether the container may see other GPUs than its own. The answer then says so.
bool ExplainContainer(const PodFacts& facts, const doc::Value& container, bool has_whole_node,
                      Answer& answer) {
  const std::string name = container.TextAt("name"), strategy = facts.strategy();
  const bool asks =
      !container.At("resources").At("claims").items().empty() ||
      !RequestOf(doc::MapOf({{"spec", doc::MapOf({{"containers", std::vector{container}}})}}))
           .empty();
  if (!asks) {
    answer.details.push_back(fmt::format("Container {} requests no GPU", name));
    return false;
  }
  if (!has_whole_node && container.At("securityContext").TextAt("privileged") == "true") {
    ExplainPrivileges(name, answer);
    return true;
  }
  // Only NVIDIA's runtime reads these variables.
  if (strategy == "cdi-mounts" ||
      (strategy == "driver-mounts" && facts.pod.At("spec").TextAt("runtimeClassName").empty())) {
    for (const char* variable :
         {"NVIDIA_VISIBLE_DEVICES", "NVIDIA_IMEX_CHANNELS", "NVIDIA_GDRCOPY"}) {
      if (OwnVariable(container, variable).empty()) continue;
      answer.details.push_back(
          fmt::format("Container {} sets {}, which {} ignores; see "
                      "docs/troubleshooting.md#a-pods-own-nvidia-variables-have-no-effect",
                      name, variable, strategy));
    }
    return false;
  }
  const std::string own = OwnVariable(container, "NVIDIA_VISIBLE_DEVICES");
  if (own.empty()) return false;
  answer.text = fmt::format(
      "it runs, but may see the wrong GPUs or none: container {} sets "
      "NVIDIA_VISIBLE_DEVICES{}, which can replace what the device plugin has chosen",
      name, own == "all" || own == "none" || own == "void" ? "=" + own : "");
  answer.next_step = "remove NVIDIA_VISIBLE_DEVICES from the pod";
  return true;
}

bool KnowsHealth(const PodFacts& facts, const std::vector<ReceivedDevice>& devices) {
  const auto& plugin = facts.plugin.report;
  // Without a plugin, the kubelet only repeats what it has heard last.
  const bool kubelet_knows =
      !devices.empty() && !facts.plugin.absent &&
      std::ranges::count(devices, "Healthy", &ReceivedDevice::health) == std::ssize(devices);
  return kubelet_knows ||
         (plugin && !plugin->gpus.empty() && ViewOf(*plugin).worst() > Impact::kFenced);
}

}  // namespace

Answer ExplainRunningPod(const PodFacts& facts, NodeView& view) {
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
  if (std::ranges::count(devices, "Unhealthy", &ReceivedDevice::health) > 0 &&
      view.worst() > Impact::kHeld) {
    answer.details.emplace_back(
        "This pod keeps its device, but new pods cannot get it, because the node has changed how "
        "it advertises its GPUs");
  }
  const auto in_mig_mode =
      std::ranges::find(view.findings, Reason(Reason::kMigModeIgnored), &NodeFinding::reason);
  if (in_mig_mode != view.findings.end()) {
    answer.text = "it runs, but " + in_mig_mode->messages.front();
    answer.next_step = in_mig_mode->Step();
    view.findings.erase(in_mig_mode);
    return answer;
  }
  if (auto hidden = ExplainHiddenMps(facts)) {
    hidden->details = answer.details;
    return *hidden;
  }
  if (held.empty() && !KnowsHealth(facts, devices))
    answer.text = fmt::format("it runs on node {}; the state of its GPU is not known", node);
  const auto& plugin = facts.plugin.report;
  if (answer.details.empty() && plugin && NamesAllHolders(*plugin) &&
      std::ranges::none_of(facts.claims, HasAdminAccess)) {
    ExplainNoGpuFound(facts, answer);
    return answer;
  }
  const bool has_whole_node = plugin && !held.empty() && held.size() == plugin->gpus.size();
  for (const doc::Value& container : ContainersOf(facts.pod)) {
    if (ExplainContainer(facts, container, has_whole_node, answer)) return answer;
  }
  const bool may_lack_driver = ExplainDelivery(facts, answer);
  if (view.worst() == Impact::kNote) return answer;
  const NodeFinding& worst = view.findings.front();
  if (may_lack_driver && worst.is_node_warning() && !worst.is_unusable_driver()) return answer;
  Answer found = RunsWithFinding(facts, view);
  found.details = answer.details;
  if (may_lack_driver)
    found.details.push_back(fmt::format("Apart from that, {}: {}", answer.text, answer.next_step));
  return found;
}

}  // namespace ndp::kubectl
