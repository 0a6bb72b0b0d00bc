#include "selftest/gpu_use.h"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "config/load.h"
#include "dra/state.h"
#include "holders/node_holders.h"
#include "maintenance/reset_programs.h"
#include "nvml/dl_driver.h"
#include "resources/pod_devices.h"
#include "selftest/child.h"
#include "selftest/plugin_status.h"

namespace ndp::selftest {
namespace {

// An idle GPU shows a few MiB, and some more for each MIG device. A CUDA context takes more.
constexpr std::size_t kIdleMib = 64;
constexpr std::size_t kIdleMibOfMigDevice = 32;
// An MPS server without clients takes less than kIdleMib, and is the one process of that mode.
constexpr std::size_t kIdleMibIfExclusive = 8;

// `id` may also name a replica.
bool IsPartOf(const FoundGpu& gpu, const std::string& id) {
  const auto is_named = [&](const FoundMigDevice& mig) { return id.contains(mig.uuid); };
  return id.contains(gpu.uuid) || std::ranges::any_of(gpu.mig_devices, is_named);
}

std::string PodKnownToPlugin(const SelftestOptions& options, const FoundGpu& gpu) {
  const auto node = ReadStatus(options.kubelet_directory, options.limit);
  if (!node.ok()) {
    return node.error().code() == Code::kNotFound
               ? ""
               : "the plugin cannot be asked who holds it: " + node.error().message();
  }
  const auto known = std::ranges::find(node->gpus, gpu.uuid, &report::GpuReport::uuid);
  if (known == node->gpus.end() || known->occupancy == report::Occupancy::kFree) return "";
  if (!known->excluded.empty()) return "the plugin's configuration excludes it";
  return known->pods.empty() ? "the plugin does not know that it is free"
                             : fmt::format("pod {} holds it", Join(known->pods, ", "));
}

std::string PodOnGpu(const SelftestOptions& options, const FoundGpu& gpu) {
  const auto held = holders::ReadPodDevices(options.kubelet_directory);
  if (!held.ok()) return "it is not known which pods hold it: " + held.error().message();
  for (const std::string& resource : held->ResourceNames()) {
    for (const auto& [id, pod] : held->Ids(resource)) {
      if (IsPartOf(gpu, id)) return fmt::format("pod {} holds it", pod);
      if (resource.starts_with("nvidia.com/") && !id.contains("GPU-") && !id.contains("MIG-")) {
        return fmt::format("pod {} holds {} of another plugin, which may be this GPU", pod, id);
      }
    }
  }
  return "";
}

std::string ClaimOnGpu(const SelftestOptions& options, const FoundGpu& gpu) {
  const auto claims = holders::ReadClaims(options.kubelet_directory);
  if (!claims.ok()) return "it is not known which claims hold it: " + claims.error().message();
  for (const auto& [claim, evidence] : *claims) {
    if (evidence == holders::Evidence::kEnded) continue;
    for (const dra::ClaimDevice& device : claim.devices) {
      if (device.uuid.empty() || IsPartOf(gpu, device.uuid)) {
        return fmt::format("claim {} holds it", claim.Text());
      }
    }
  }
  return "";
}

// In a child, because the question to the kubelet starts threads.
std::string StoredHolder(const SelftestOptions& options, const FoundGpu& gpu) {
  const auto holder = AskChild(options.limit, [&] {
    BeginStep("the question to the kubelet");
    const std::string pod = PodOnGpu(options, gpu);
    SendValue(pod.empty() ? ClaimOnGpu(options, gpu) : pod);
  });
  return holder.ok() ? holder->Text()
                     : "it is not known which pods hold it: " + holder.error().message();
}

// Only in a child. nvidia-smi does not list the processes of other containers, nor those that only
// draw, so the memory counts too.
std::string ProcessOnGpu(const SelftestOptions& options, const FoundGpu& gpu) {
  const std::string& root = options.common.driver_root_ctr_path;
  BeginStep("nvidia-smi");
  if (const auto smi = maintenance::NvidiaSmi::Find(root, gpu.pci_bus_id, {}); smi.ok()) {
    const std::vector<std::string> processes = smi->Processes();
    if (!processes.empty()) return "a process uses it: " + Join(processes, "; ");
  }
  // The memory of other MIG devices is not that of the pod.
  if (options.in_pod && gpu.mig_on) return "";
  BeginStep("the query of its memory");
  const auto driver = nvml::DlLoader(root).Open();
  if (!driver.ok()) return "it is not known who uses it: " + driver.error().message();
  const auto sample = (*driver)->Sample(gpu.pci_bus_id);
  std::optional<std::uint64_t> mib = sample ? sample->use.memory_used_mib : std::nullopt;
  if (!mib) {
    const auto bytes = (*driver)->UsedMemory(gpu.pci_bus_id);
    // A GPU that shares the memory of the host does not tell, so only nvidia-smi counts.
    if (!bytes && (options.in_pod || bytes.error().unsupported())) return "";
    if (!bytes) return "it is not known who uses it: " + bytes.error().Message();
    mib = *bytes >> 20U;
  }
  // A pod with an MPS share computes through that server.
  const bool exclusive =
      !options.in_pod && !gpu.mig_on && sample &&
      sample->compute_mode == std::to_underlying(nvml::ComputeMode::kExclusiveProcess);
  if (exclusive && *mib > kIdleMibIfExclusive) {
    return fmt::format("a process such as an MPS server has it exclusively, with {} MiB", *mib);
  }
  if (*mib <= kIdleMib + kIdleMibOfMigDevice * gpu.mig_devices.size()) return "";
  return fmt::format("a process uses {} MiB of its memory", *mib);
}

}  // namespace

std::string FindMaintenance(const SelftestOptions& options) {
  const auto node = ReadStatus(options.kubelet_directory, options.limit);
  if (!node.ok()) return "";
  if (!node->driver.released_since.empty()) return "the plugin has released the driver";
  const report::ConditionReport* change = node->FindCondition(Reason::kMaintenance);
  return change == nullptr ? "" : "the plugin is changing a GPU: " + change->message;
}

std::optional<CheckResult> FindKnownFault(const SelftestOptions& options, const FoundGpu& gpu) {
  const auto node = ReadStatus(options.kubelet_directory, options.limit);
  if (!node.ok()) return std::nullopt;
  for (const report::ConditionReport& each : node->conditions) {
    if (each.source == ConditionSource::kGpu && each.blocks && each.target.gpu == gpu.uuid) {
      return CheckResult{Outcome::kFailed, "",
                         "the node's plugin has a fault of it: " + each.message,
                         fmt::format("see `ndp status {}`", gpu.index)};
    }
  }
  return std::nullopt;
}

std::optional<CheckResult> FindUser(const SelftestOptions& options, const FoundGpu& gpu) {
  std::string user;
  if (!options.in_pod) {
    user = PodKnownToPlugin(options, gpu);
    if (user.empty()) user = StoredHolder(options, gpu);
  } else if (config::ProcessEnv("NVIDIA_VISIBLE_DEVICES") == "all") {
    user = "this pod sees it through NVIDIA_VISIBLE_DEVICES=all, so another pod may hold it";
  }
  if (!user.empty()) {
    const bool may_lack_rights = geteuid() != 0 && user.contains("Permission denied");
    return CheckResult{Outcome::kSkipped, "", user, may_lack_rights ? "run it as root" : ""};
  }
  if (gpu.pci_bus_id.empty() || gpu.IsCalled(options.even_if_used)) return std::nullopt;
  const auto process = AskChild(options.limit, [&] { SendValue(ProcessOnGpu(options, gpu)); });
  if (!process.ok()) {
    return CheckResult{Outcome::kSkipped, "",
                       "it is not known who uses it: " + process.error().message()};
  }
  if (process->Text().empty()) return std::nullopt;
  return CheckResult{
      Outcome::kSkipped, "", process->Text(),
      options.in_pod
          ? ""
          : fmt::format("if that is only your desktop, add --even-if-used {}", gpu.index)};
}

}  // namespace ndp::selftest
