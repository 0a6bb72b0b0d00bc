// What can go wrong between a healthy GPU and the program in a container.
#include <fmt/format.h>

#include <algorithm>
#include <span>
#include <utility>

#include "base/path.h"
#include "kubectl/why/why.h"

namespace ndp::kubectl {
namespace {

std::span<const report::NeedReport> NeedsOfNode(const PodFacts& facts) {
  if (!facts.plugin.report || !facts.plugin.report->device_list) return {};
  return facts.plugin.report->device_list->needs;
}

const report::NeedReport* FindUnmetNeed(const PodFacts& facts) {
  for (const report::NeedReport& need : NeedsOfNode(facts)) {
    if (need.met == false) return &need;
  }
  return nullptr;
}

// Mounts need nothing of the runtime, and DRA goes by the version that the API server tells.
bool IsDeliveryUnchecked(const PodFacts& facts) {
  const auto& plugin = facts.plugin.report;
  return !NeedsOfNode(facts).empty() && !plugin->device_list->sees_runtime() && !plugin->uses_dra &&
         facts.strategy() != "driver-mounts";
}

void AddUncheckedNeeds(const PodFacts& facts, Answer& answer) {
  for (const report::NeedReport& need : NeedsOfNode(facts)) {
    if (!need.met)
      answer.details.push_back(fmt::format("Not checked: {}: {}", need.subject, need.text));
  }
}

}  // namespace

bool IsOfPlugin(const doc::Value& pod) {
  return std::ranges::any_of(pod.At("spec").At("containers").items(), [](const doc::Value& each) {
    const std::string name = each.TextAt("name");
    return name.starts_with("nvidia-device-plugin") || name.starts_with("mps-control-daemon") ||
           name.starts_with("gpu-feature-discovery");
  });
}

// With DRA, the mount of the CDI file comes last, and wins.
std::optional<Answer> ExplainHiddenMps(const PodFacts& facts) {
  const auto& plugin = facts.plugin.report;
  if (!plugin || plugin->uses_dra) return std::nullopt;
  for (const char* kind : {"initContainers", "containers"}) {
    for (const doc::Value& container : facts.pod.At("spec").At(kind).items()) {
      const bool uses_mps = std::ranges::any_of(plugin->gpus, [&](const report::GpuReport& gpu) {
        return std::ranges::any_of(gpu.sharing, [&](const auto& shares) {
          const std::string count = container.At("resources").At("limits").TextAt(shares.resource);
          return shares.strategy == "mps" && !count.empty() && count != "0";
        });
      });
      for (const doc::Value& mount : container.At("volumeMounts").items()) {
        if (!uses_mps || CleanPath(mount.TextAt("mountPath")) != "/dev/shm") continue;
        return Answer{
            .text = fmt::format("its volume {} hides the /dev/shm of MPS in container {}, so CUDA "
                                "cannot reach the MPS server",
                                mount.TextAt("name"), container.TextAt("name")),
            .next_step = "remove the volume at /dev/shm: MPS provides a large one of its own"};
      }
    }
  }
  return std::nullopt;
}

void ExplainPrivileges(const std::string& container, Answer& answer) {
  answer.text = fmt::format(
      "it runs, but container {} is privileged, so it also sees the GPUs of other pods", container);
  answer.next_step =
      "remove `privileged`, or begin its command with `export "
      "CUDA_VISIBLE_DEVICES=${NDP_VISIBLE_DEVICES:?}`; see docs/reference/cdi.md";
}

std::string RuntimeClassStep(const PodFacts& facts) {
  if (!facts.needs_nvidia_runtime() || std::ranges::count(facts.runtimes, "nvidia") == 0 ||
      !facts.pod.At("spec").TextAt("runtimeClassName").empty() ||
      facts.delivery(&report::DeviceListReport::nvidia_is_default))
    return "";
  return "if it sees no GPU, set `runtimeClassName: nvidia`: this node needs NVIDIA's runtime, "
         "which may not be the default one";
}

std::string DefaultRuntimeStep(const PodFacts& facts) {
  if (!facts.needs_nvidia_runtime() || !facts.pod.At("spec").TextAt("runtimeClassName").empty() ||
      !facts.delivery(&report::DeviceListReport::nvidia_is_default))
    return "";
  return "If it lacks the driver, and started before NVIDIA's runtime became the node's default, "
         "recreate the pod";
}

bool ExplainDelivery(const PodFacts& facts, Answer& answer) {
  if (std::string step = DefaultRuntimeStep(facts); !step.empty())
    answer.details.push_back(std::move(step));
  const std::string class_step = RuntimeClassStep(facts);
  if (!class_step.empty()) answer.next_step = class_step;
  const std::string node = facts.pod.At("spec").TextAt("nodeName");
  if (const report::NeedReport* need = FindUnmetNeed(facts)) {
    answer.text = fmt::format("it runs on node {}, but may lack the driver: {}", node, need->text);
    answer.next_step = need->next_step;
    return true;
  }
  if (!IsDeliveryUnchecked(facts)) return !class_step.empty();
  answer.text =
      fmt::format("it runs on node {}, but ndp could not check that it gets the driver", node);
  AddUncheckedNeeds(facts, answer);
  const std::string& step = NeedsOfNode(facts).front().next_step;
  if (!step.empty()) answer.next_step = fmt::format("{}. Meanwhile, {}", step, answer.next_step);
  return true;
}

void AddDeliveryHints(const PodFacts& facts, Answer& answer) {
  if (const report::NeedReport* need = FindUnmetNeed(facts)) {
    answer.details.push_back(
        fmt::format("It may lack the driver: {}; {}", need->text, need->next_step));
  } else if (IsDeliveryUnchecked(facts)) {
    AddUncheckedNeeds(facts, answer);
  }
  if (std::string step = DefaultRuntimeStep(facts); !answer.next_step.contains(step))
    answer.details.push_back(std::move(step));
  if (const std::string step = RuntimeClassStep(facts);
      !step.empty() && !answer.next_step.contains(step))
    answer.details.push_back("It has no runtime class; " + step);
}

}  // namespace ndp::kubectl
