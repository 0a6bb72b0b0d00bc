#include "selftest/device_checks.h"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <utility>

#include "base/path.h"
#include "base/text.h"
#include "cdi/cuda_links.h"
#include "config/load.h"
#include "selftest/change.h"
#include "selftest/conditions.h"
#include "selftest/container.h"
#include "selftest/gpu_use.h"
#include "selftest/plugin_client.h"

namespace ndp::selftest {
namespace {

// Calls `check` with the UUID of the GPU, or of each of its MIG devices.
void ForEachDevice(const std::vector<FoundGpu>& gpus, Checklist& list,
                   const std::function<CheckResult(const FoundGpu&, const std::string&)>& check) {
  for (const FoundGpu& gpu : gpus) {
    std::vector<std::pair<std::string, std::string>> devices;  // name and UUID
    if (!gpu.mig_on) devices.emplace_back(gpu.name() + " kernel", gpu.uuid);
    for (const FoundMigDevice& mig : gpu.mig_devices) {
      const std::string profile = mig.profile.empty() ? "" : " (" + mig.profile + ")";
      devices.emplace_back(fmt::format("{} MIG {}{} kernel", gpu.name(), devices.size(), profile),
                           mig.uuid);
    }
    if (devices.empty()) {
      list.AddKernel(
          {Outcome::kSkipped, gpu.name() + " kernel",
           "it is in MIG mode, and has no devices that this process can access",
           "if `nvidia-smi -L` on the node lists MIG devices, run the selftest as root on the "
           "node, or in a pod that requests one; otherwise give the GPU a MIG layout"});
    }
    for (const auto& [name, uuid] : devices) {
      if (Interrupted()) return;
      list.Begin(name);
      CheckResult result = check(gpu, uuid);
      result.name = name;
      list.AddKernel(std::move(result));
    }
  }
}

CheckResult WhyWithheld(const SelftestOptions& options, const report::NodeReport& node,
                        const FoundGpu& gpu) {
  for (const report::ConditionReport& each : node.conditions) {
    const bool is_cause = each.blocks
                              ? each.target.Overlaps({.gpu = gpu.uuid})
                              : each.reason == Reason::kNotOffered && each.target.gpu == gpu.uuid;
    if (!is_cause) continue;
    // After a boot that is normal, until the first CUDA program or the chart's pod creates it.
    if (each.reason == Reason::kUvmNodeMissing && FindOtherPlugin(options).empty()) {
      return {Outcome::kSkipped, "", each.message, each.next_step + ", and try again"};
    }
    return {Outcome::kFailed, "", "pods would not get it: " + each.message,
            each.next_step.empty() ? kDoctorStep : each.next_step};
  }
  return {Outcome::kFailed, "", "the plugin does not advertise it", kDoctorStep};
}

// In a container, the plugin takes its directory for that of the kubelet.
DeviceAnswer WithOwnLinks(DeviceAnswer answer, const TemporaryPlugin& plugin) {
  for (auto& [path, source] : answer.mounts) {
    if (BaseName(source) != cdi::kCudaLinksDirectory) continue;
    const std::size_t own =
        std::min(source.rfind(cdi::kOwnMountsDirectory), source.rfind(cdi::kCudaLinksDirectory));
    source = plugin.sockets() / source.substr(own);
  }
  return answer;
}

// An image can give its container all GPUs, without the kubelet's knowledge. But ndp's own answer
// is the same on Tegra and WSL, and older CRI-O lets the image's value win over that of CDI.
bool MayBeOfOtherPods(const FoundMachine& machine) {
  if (machine.platform != "nvml" || config::ProcessEnv("NVIDIA_VISIBLE_DEVICES") != "all") {
    return false;
  }
  const bool has_one = machine.gpus.size() == 1 && machine.gpus.front().mig_devices.size() <= 1;
  return !has_one || config::ProcessEnv("NDP_GPU_REQUESTED") != "true";
}

// Tegra may have a GPU without NVML.
std::vector<FoundGpu> GpusOrOne(const FoundMachine& machine) {
  return machine.gpus.empty() ? std::vector<FoundGpu>(1) : machine.gpus;
}

// It is not known whether CUDA and NVML give an integrated GPU the same UUID.
std::string UuidForCuda(const FoundMachine& machine, const std::string& uuid) {
  return machine.platform != "tegra" || machine.gpus.size() > 1 ? uuid : "";
}

}  // namespace

void CheckDevices(const SelftestOptions& options, TemporaryPlugin& plugin,
                  const std::vector<FoundGpu>& gpus, Checklist& list) {
  list.Begin("plugin");
  const auto node = plugin.AwaitDevices();
  std::vector<std::string> resources;
  std::vector<std::string> offers;
  if (node.ok()) {
    CheckTemporaryPlugin(*node, list);
    for (const report::ResourceReport& each : node->resources) {
      resources.push_back(each.name);
      offers.push_back(fmt::format("{} × {}", each.healthy, each.name));
    }
  }
  const auto answers =
      node.ok() ? AskForEachDevice(plugin.sockets(), resources, options.limit) : node.error();
  if (!answers.ok()) {
    if (!Interrupted())
      list.Add({Outcome::kFailed, "plugin", answers.error().message(), kDoctorStep});
    return;
  }
  if (std::ranges::any_of(*answers, [](const auto& each) { return each.second.healthy; })) {
    list.Add({Outcome::kPassed, "plugin", "it lists, prefers and allocates " + Join(offers, ", ")});
  } else {
    list.Add({Outcome::kSkipped, "plugin", "it has no Healthy device to request"});
  }

  const Status contained = TryNamespace(options, plugin.directory());
  if (!contained.ok()) {
    list.Add(
        {Outcome::kSkipped, "container",
         "kernels run without a mount namespace: " + contained.error().message(),
         "run the selftest as root, to see whether the allocation has all that a container needs"});
  }
  ForEachDevice(gpus, list, [&](const FoundGpu& gpu, const std::string& uuid) -> CheckResult {
    const auto found = answers->find(uuid);
    if (found == answers->end() || !found->second.healthy) return WhyWithheld(options, *node, gpu);
    if (!found->second.error.empty())
      return {Outcome::kFailed, "", found->second.error, kDoctorStep};
    if (auto fault = FindKnownFault(options, gpu)) return *std::move(fault);
    // As late as possible, because a pod can come at any time.
    if (auto user = FindUser(options, gpu)) {
      if (gpu.mig_on) user->message = "the whole GPU must be free, but " + user->message;
      return *std::move(user);
    }
    const DeviceAnswer answer = WithOwnLinks(found->second, plugin);
    CheckResult result = contained.ok()
                             ? RunKernelInContainer(options, plugin.directory(), uuid, answer)
                             : RunKernelWithoutNamespace(options, plugin.directory(), uuid, answer);
    if (result.outcome == Outcome::kPassed) {
      result.message += contained.ok() ? ", in a container" : ", without a container";
    }
    return result;
  });
}

void CheckOwnDevices(const SelftestOptions& options, const FoundMachine& machine, Checklist& list) {
  const bool has_mig = std::ranges::any_of(machine.gpus, &FoundGpu::mig_on);
  ForEachDevice(
      GpusOrOne(machine), list, [&](const FoundGpu&, const std::string& uuid) -> CheckResult {
        if (MayBeOfOtherPods(machine)) {
          return {
              Outcome::kSkipped, "",
              "this pod sees it through NVIDIA_VISIBLE_DEVICES=all, so another pod may hold it",
              "request one GPU in resources.limits; if the pod does, set NDP_GPU_REQUESTED=true"};
        }
        CheckResult result = RunKernelHere(options, UuidForCuda(machine, uuid), has_mig);
        if (result.outcome == Outcome::kPassed) result.message += ", in this pod";
        return result;
      });
}

void CheckWithoutContainer(const SelftestOptions& options, const FoundMachine& machine,
                           Checklist& list) {
  ForEachDevice(GpusOrOne(machine), list,
                [&](FoundGpu gpu, const std::string& uuid) -> CheckResult {
                  // Windows always uses some of the memory, so that shows no user.
                  if (machine.platform == "wsl") gpu.memory.shared = true;
                  if (auto fault = FindKnownFault(options, gpu)) return *std::move(fault);
                  if (auto user = FindUser(options, gpu)) return *std::move(user);
                  CheckResult result = RunKernelOnNode(options, UuidForCuda(machine, uuid));
                  if (result.outcome == Outcome::kPassed) result.message += ", without a container";
                  return result;
                });
}

}  // namespace ndp::selftest
