// What can go wrong between a healthy GPU and the program in a container.
#include <fmt/format.h>

#include <algorithm>

#include "base/path.h"
#include "kubectl/why/why.h"

namespace ndp::kubectl {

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

bool ExplainDelivery(const PodFacts& facts, Answer& answer) {
  const bool may_need_class = facts.strategy().contains("envvar") &&
                              std::ranges::count(facts.runtimes, "nvidia") > 0 &&
                              facts.pod.At("spec").TextAt("runtimeClassName").empty();
  if (may_need_class) {
    answer.next_step =
        "if it sees no GPU, set `runtimeClassName: nvidia`: this node needs NVIDIA's runtime, "
        "which may not be the default one";
  }
  const auto& plugin = facts.plugin.report;
  if (!plugin || !plugin->device_list || plugin->device_list->needs.empty()) return may_need_class;
  const report::DeviceListReport& list = *plugin->device_list;
  const std::string node = facts.pod.At("spec").TextAt("nodeName");
  for (const report::NeedReport& need : list.needs) {
    if (need.met != false) continue;
    answer.text = fmt::format("it runs on node {}, but may lack the driver: {}", node, need.text);
    answer.next_step = need.next_step;
    return true;
  }
  // Mounts need nothing of the runtime, and DRA goes by the version that the API server tells.
  if (list.sees_runtime() || plugin->uses_dra || list.strategy == "driver-mounts")
    return may_need_class;
  answer.text =
      fmt::format("it runs on node {}, but ndp could not check that it gets the driver", node);
  for (const report::NeedReport& need : list.needs) {
    if (!need.met)
      answer.details.push_back(fmt::format("Not checked: {}: {}", need.subject, need.text));
  }
  const std::string& step = list.needs.front().next_step;
  if (!step.empty()) answer.next_step = fmt::format("{}. Meanwhile, {}", step, answer.next_step);
  return true;
}

}  // namespace ndp::kubectl
