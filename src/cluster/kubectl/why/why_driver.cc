// What can go wrong between a healthy GPU and the program in a container.
#include <fmt/format.h>

#include <algorithm>

#include "base/path.h"
#include "base/text.h"
#include "kubectl/why/why.h"

namespace ndp::kubectl {
namespace {

struct CudaError {
  std::string_view words[3];  // in lower case, as CUDA and its users print it
  std::string_view cause, next_step;
};
constexpr CudaError kCudaErrors[] = {
    {{"error 35", "driver version is insufficient", "driver on your system is too old"},
     "CUDA error 35: its image needs a newer driver than the node has",
     "update the driver, or take an image with an older CUDA. With a data centre GPU, NVIDIA's "
     "toolkit lets an image use its own newer libcuda"},
    {{"error 803", "unsupported display driver", "system_driver_mismatch"},
     "CUDA error 803: it loads a libcuda that does not fit the node's driver",
     "put /usr/local/ndp/lib64:/usr/local/nvidia/lib64 first in its LD_LIBRARY_PATH, and take "
     "directories named compat out. After an update of the driver, reboot the node and create the "
     "pod again"},
    {{"error 804", "forward compatibility was attempted", "compat_not_supported"},
     "CUDA error 804: it loads the newer libcuda of its image, which refuses a GeForce",
     "take directories named compat out of its LD_LIBRARY_PATH. If NVIDIA's runtime serves the "
     "pod, set deviceListStrategy=cdi-mounts in ndp's chart, or update the driver"},
};

// NVIDIA's runtime asks all GPUs in its legacy mode, and for NVIDIA_VISIBLE_DEVICES=all.
std::optional<Answer> ExplainLostGpu(const PodFacts& facts, std::string_view error) {
  const std::string text = ToLower(error);
  if (!text.contains("gpu is lost") && !text.contains("detection error: nvml error") &&
      !text.contains("error getting device handle")) {
    return std::nullopt;
  }
  // Without the variable, ndp's own new pod would fail in the same way.
  const std::string values =
      "set devicePlugin.env.NVIDIA_VISIBLE_DEVICES=void and deviceListStrategy=auto in ndp's chart";
  std::string meanwhile = values + ", and create the pod again";
  if (IsOfPlugin(facts.pod)) {
    meanwhile = values;
  } else if (RequestOf(facts.pod).empty() && facts.claims.empty()) {
    meanwhile = "give its containers NVIDIA_VISIBLE_DEVICES=void, because it asks for no GPU";
  } else if (facts.strategy() == "cdi-mounts" || facts.strategy() == "driver-mounts") {
    meanwhile = "create the pod again, without NVIDIA_VISIBLE_DEVICES: new pods get ndp's mounts";
  }
  return Answer{.text = fmt::format("NVIDIA's runtime asks every GPU of node {}, and one of them "
                                    "is lost or does not answer",
                                    facts.pod.At("spec").TextAt("nodeName")),
                .next_step = "drain and reboot the node. Until then, " + meanwhile};
}

}  // namespace

bool IsOfPlugin(const doc::Value& pod) {
  return std::ranges::any_of(pod.At("spec").At("containers").items(), [](const doc::Value& each) {
    const std::string name = each.TextAt("name");
    return name.starts_with("nvidia-device-plugin") || name.starts_with("mps-control-daemon") ||
           name.starts_with("gpu-feature-discovery");
  });
}

std::optional<Answer> ExplainCudaError(std::string_view last_words) {
  const std::string text = ToLower(last_words);
  if (!text.contains("cuda") && !text.contains("nvidia")) return std::nullopt;
  for (const CudaError& error : kCudaErrors) {
    if (std::ranges::none_of(error.words, [&](auto words) { return text.contains(words); }))
      continue;
    return Answer{.text = fmt::format("its program reports {}", error.cause),
                  .next_step = std::string(error.next_step)};
  }
  return std::nullopt;
}

std::optional<Answer> ExplainRuntimeError(const PodFacts& facts, std::string_view error) {
  if (auto lost = ExplainLostGpu(facts, error)) return lost;
  if (error.contains("unsatisfied condition: cuda")) {
    return Answer{.text = "its image needs a newer CUDA than the node's driver has",
                  .next_step = "update the driver, or take an image with an older CUDA"};
  }
  if (error.contains("unresolvable CDI devices management.nvidia.com")) {
    return Answer{
        .text = "the GPU Operator's runtime cannot find a GPU by NVIDIA_VISIBLE_DEVICES",
        .next_step =
            "set deviceListStrategy=auto or cdi-mounts in ndp's chart, and create the pod again"};
  }
  const bool of_profile = error.contains("20-ndp.conf");
  if ((of_profile || error.contains("00-container-driver.conf")) && error.contains("read-only")) {
    return Answer{
        .text = fmt::format("ndp cannot add its file to the pod's read-only volume at {}",
                            of_profile ? "/etc/nvidia" : "/etc/ld.so.conf.d"),
        .next_step = fmt::format("mount the volume's files with subPath, or set "
                                 "devicePlugin.env.CDI_DISABLE_HOOKS={} in ndp's chart",
                                 of_profile ? "update-application-profile" : "update-ldcache")};
  }
  const bool of_nvidia = error.contains("nvidia") || error.contains("libcuda");
  if (of_nvidia && error.contains("device or resource busy")) {
    return Answer{.text = "NVIDIA's runtime tries to add the driver that ndp has mounted already",
                  .next_step =
                      "remove NVIDIA_VISIBLE_DEVICES from the pod. It does not need NVIDIA's "
                      "runtimeClassName either"};
  }
  if (facts.pod.At("spec").TextAt("hostUsers") == "false") {
    if (error.contains("IDMAP") && error.contains("/dev/null")) {
      return Answer{
          .text = "with hostUsers: false, it cannot have the mounts of volume-mounts",
          .next_step = "set deviceListStrategy=auto in ndp's chart, and create the pod again"};
    }
    if (of_nvidia && (error.contains("IDMAP") || error.contains("/dev/nvidia"))) {
      return Answer{
          .text = "with hostUsers: false, it cannot use the driver of a driver container",
          .next_step = "remove hostUsers from the pod, or install the driver on the node itself"};
    }
  }
  if (error.contains("hook") &&
      (error.contains("nvidia-ctk") || error.contains("nvidia-cdi-hook"))) {
    return Answer{
        .text = "a hook of NVIDIA's container toolkit is missing or has failed",
        .next_step =
            "install the toolkit again; with crun and a read-only root, update crun to 1.28. A pod "
            "without a memory limit needs no hook with deviceListStrategy=driver-mounts"};
  }
  return std::nullopt;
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
            .next_step = "remove the volume at /dev/shm: MPS brings a large one of its own"};
      }
    }
  }
  return std::nullopt;
}

std::optional<Answer> ExplainMigMode(const PodFacts& facts) {
  const auto& plugin = facts.plugin.report;
  if (!plugin) return std::nullopt;
  for (const report::ConditionReport& condition : plugin->conditions) {
    if (condition.reason != Reason::kMigModeIgnored) continue;
    const auto gpu =
        std::ranges::find(plugin->gpus, condition.target.gpu, &report::GpuReport::uuid);
    if (gpu == plugin->gpus.end() || !HoldsGpu(facts.pod, *gpu)) continue;
    return Answer{.text = "it runs, but " + condition.message, .next_step = condition.next_step};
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

void ExplainDelivery(const PodFacts& facts, Answer& answer) {
  const auto& plugin = facts.plugin.report;
  if (!plugin || !plugin->device_list || plugin->device_list->needs.empty()) return;
  const report::DeviceListReport& list = *plugin->device_list;
  const std::string node = facts.pod.At("spec").TextAt("nodeName");
  for (const report::NeedReport& need : list.needs) {
    if (need.met != false) continue;
    answer.text = fmt::format("it runs on node {}, but may lack the driver: {}", node, need.text);
    answer.next_step = need.next_step;
    return;
  }
  // Mounts need nothing of the runtime, and DRA goes by the version that the API server tells.
  if (list.sees_runtime() || plugin->uses_dra || list.strategy == "driver-mounts") return;
  answer.text =
      fmt::format("it runs on node {}, but ndp could not check that it gets the driver", node);
  for (const report::NeedReport& need : list.needs) {
    if (!need.met)
      answer.details.push_back(fmt::format("Not checked: {}: {}", need.subject, need.text));
  }
  const std::string& step = list.needs.front().next_step;
  if (!step.empty()) answer.next_step = fmt::format("{}. Meanwhile, {}", step, answer.next_step);
}

}  // namespace ndp::kubectl
