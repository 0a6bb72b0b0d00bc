#include "selftest/device_checks.h"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <utility>
#include <variant>

#include "base/path.h"
#include "base/text.h"
#include "cdi/cuda_links.h"
#include "config/load.h"
#include "selftest/change.h"
#include "selftest/conditions.h"
#include "selftest/container.h"
#include "selftest/gpu_use.h"
#include "selftest/memory_limit.h"
#include "selftest/plugin_client.h"
#include "selftest/plugin_fence.h"

namespace ndp::selftest {
namespace {

// How the program gets a device, or the result of its kernel if that must not run.
using Access = std::variant<ProgramSetup, CheckResult>;
using FindAccess = std::function<Access(const FoundGpu& gpu, const std::string& uuid)>;

// All but the fence.
ActiveFacts FactsOf(const SelftestOptions& options, const FoundGpu& gpu) {
  return {.index = gpu.index,
          .traits = gpu.traits,
          .is_mig_device = gpu.mig_on,
          .shares_memory = gpu.memory.shared,
          .may_have_process = gpu.IsCalled(options.even_if_used),
          .in_pod = options.in_pod,
          .plugin_runs = !options.in_pod && PluginMayRun(options),
          .cannot_see_plugins = CannotSeePlugins(options),
          .host_bytes_left = MemoryBelowLimit(os::HostFs())};
}

// Waits for a new fence to reach its age, if that lets the checks take more.
void AwaitFence(const SelftestOptions& options, const FoundGpu& gpu, Checklist& list) {
  ActiveFacts facts = FactsOf(options, gpu);
  const Extent without_fence = PlanActiveChecks(facts).extent;
  facts.is_fenced = true;
  if (PlanActiveChecks(facts).extent == without_fence) return;
  const Duration wait = AskTimeUntilFenced(options, gpu.uuid).value_or(Duration());
  if (wait == Duration()) return;
  list.Begin(gpu.name() + ": waiting for pods that were admitted before its fence");
  (void)WaitUntil([] { return false; }, wait, "");
}

ActivePlan PlanFor(const SelftestOptions& options, const FoundGpu& gpu) {
  if (!options.change.empty()) return {};  // that tests a reset and MIG, with many kernels
  ActiveFacts facts = FactsOf(options, gpu);
  facts.is_fenced = facts.plugin_runs && AskTimeUntilFenced(options, gpu.uuid) == Duration();
  return PlanActiveChecks(facts);
}

// Tests each GPU, or each of its MIG devices. One at a time, because GPUs can share a PCIe link.
void ForEachDevice(const SelftestOptions& options, const std::vector<FoundGpu>& gpus,
                   Checklist& list, const FindAccess& find_access) {
  for (const FoundGpu& gpu : gpus) {
    std::vector<std::pair<std::string, std::string>> devices;  // name and UUID
    if (!gpu.mig_on) devices.emplace_back(gpu.name(), gpu.uuid);
    for (const FoundMigDevice& mig : gpu.mig_devices) {
      const std::string profile = mig.profile.empty() ? "" : " (" + mig.profile + ")";
      devices.emplace_back(fmt::format("{} MIG {}{}", gpu.name(), devices.size(), profile),
                           mig.uuid);
    }
    if (devices.empty()) {
      list.AddKernel(
          {Outcome::kSkipped, gpu.name() + " kernel",
           "it is in MIG mode, and has no devices that this process can access",
           "if `nvidia-smi -L` on the node lists MIG devices, run the selftest as root on the "
           "node, or in a pod that requests one; otherwise give the GPU a MIG layout"});
    }
    if (!devices.empty()) AwaitFence(options, gpu, list);
    for (const auto& [name, uuid] : devices) {
      if (Interrupted()) return;
      list.Begin(name + " kernel");
      // The plan comes first: a pod from before its fence must show in the search for users.
      const ActivePlan plan = PlanFor(options, gpu);
      Access access = find_access(gpu, uuid);
      if (auto* result = std::get_if<CheckResult>(&access)) {
        result->name = name + " kernel";
        list.AddKernel(std::move(*result));
      } else {
        RunDeviceProgram(options, name, std::get<ProgramSetup>(access), plan, list);
      }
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

// Tegra and WSL may have a GPU without NVML.
std::vector<FoundGpu> GpusOrOne(const FoundMachine& machine) {
  std::vector<FoundGpu> gpus = machine.gpus.empty() ? std::vector<FoundGpu>(1) : machine.gpus;
  for (FoundGpu& gpu : gpus) {
    // Windows always uses some of the memory, so that shows no user.
    gpu.memory.shared |= machine.platform != "nvml";
    gpu.traits.is_on_wsl = machine.platform == "wsl";
  }
  return gpus;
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
    list.Add({Outcome::kSkipped, "plugin", "it has no allocatable device to request"});
  }

  const Status contained = TryNamespace(options, plugin.directory());
  if (!contained.ok()) {
    list.Add(
        {Outcome::kSkipped, "container",
         "kernels run without a mount namespace: " + contained.error().message(),
         "run the selftest as root, to see whether the allocation has all that a container needs"});
  }
  ForEachDevice(options, gpus, list, [&](const FoundGpu& gpu, const std::string& uuid) -> Access {
    const auto found = answers->find(uuid);
    if (found == answers->end() || !found->second.healthy) return WhyWithheld(options, *node, gpu);
    if (!found->second.error.empty())
      return CheckResult{Outcome::kFailed, "", found->second.error, kDoctorStep};
    if (auto fault = FindKnownFault(options, gpu)) return *std::move(fault);
    // As late as possible, because a pod can come at any time.
    if (auto user = FindUser(options, gpu)) {
      if (gpu.mig_on) user->message = "the whole GPU must be free, but " + user->message;
      return *std::move(user);
    }
    const DeviceAnswer answer = WithOwnLinks(found->second, plugin);
    return contained.ok() ? SetupInContainer(options, plugin.directory(), uuid, answer)
                          : SetupWithoutNamespace(plugin.directory(), uuid, answer);
  });
}

void CheckOwnDevices(const SelftestOptions& options, const FoundMachine& machine, Checklist& list) {
  const bool has_mig = std::ranges::any_of(machine.gpus, &FoundGpu::mig_on);
  const auto find_access = [&](const FoundGpu&, const std::string& uuid) -> Access {
    if (!MayBeOfOtherPods(machine)) return SetupInThisPod(UuidForCuda(machine, uuid), has_mig);
    return CheckResult{
        Outcome::kSkipped, "",
        "this pod sees it through NVIDIA_VISIBLE_DEVICES=all, so another pod may hold it",
        "request one GPU in resources.limits; if the pod does, set NDP_GPU_REQUESTED=true"};
  };
  ForEachDevice(options, GpusOrOne(machine), list, find_access);
}

void CheckWithoutContainer(const SelftestOptions& options, const FoundMachine& machine,
                           Checklist& list) {
  const auto find_access = [&](const FoundGpu& gpu, const std::string& uuid) -> Access {
    if (auto fault = FindKnownFault(options, gpu)) return *std::move(fault);
    if (auto user = FindUser(options, gpu)) return *std::move(user);
    return SetupOnNode(options, UuidForCuda(machine, uuid));
  };
  ForEachDevice(options, GpusOrOne(machine), list, find_access);
}

}  // namespace ndp::selftest
