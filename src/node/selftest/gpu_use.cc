#include "selftest/gpu_use.h"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "dra/state.h"
#include "health/memory_use.h"
#include "holders/node_holders.h"
#include "maintenance/reset_programs.h"
#include "nvml/dl_driver.h"
#include "resources/pod_devices.h"
#include "selftest/child.h"
#include "selftest/plugin_status.h"

namespace ndp::selftest {
namespace {

// An MPS server without clients looks like an idle GPU, but is the one process of that mode.
constexpr std::size_t kIdleMibIfExclusive = 8;

constexpr char kWhenFreeStep[] =
    "run the selftest again when the GPU is free; `ndp status` shows who holds it";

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
               : "the plugin cannot report who holds it: " + node.error().message();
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
    BeginStep("the query of the kubelet");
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
  if (gpu.memory.shared) return "";
  BeginStep("the query of its memory");
  const auto driver = nvml::DlLoader(root).Open();
  if (!driver.ok()) return "it is not known who uses it: " + driver.error().message();
  const auto sample = (*driver)->Sample(gpu.pci_bus_id);
  std::optional<unsigned> mib = sample ? sample->use.memory_used_mib : std::nullopt;
  if (!mib) {
    const auto bytes = (*driver)->UsedMemory(gpu.pci_bus_id);
    if (!bytes && !bytes.error().unsupported()) {
      return "it is not known who uses it: " + bytes.error().Message();
    }
    if (bytes) mib = static_cast<unsigned>(*bytes >> 20U);
  }
  const bool exclusive =
      !gpu.mig_on && sample &&
      sample->compute_mode == std::to_underlying(nvml::ComputeMode::kExclusiveProcess);
  if (exclusive && mib > kIdleMibIfExclusive) {
    return fmt::format("a process such as an MPS server has it exclusively, with {} MiB", *mib);
  }
  const bool has_display = (*driver)->DisplayActive(gpu.pci_bus_id) == true;
  const health::MemoryUser user = health::UserOfMemory(gpu.memory, mib, has_display);
  if (user == health::MemoryUser::kNobody || user == health::MemoryUser::kUnknown) return "";
  return fmt::format("{} uses {} MiB of its memory",
                     user == health::MemoryUser::kDesktop ? "a desktop or a process" : "a process",
                     *mib);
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
    if (each.blocks && each.cause == Cause::kFault && each.target.gpu == gpu.uuid) {
      return CheckResult{Outcome::kFailed, "", "the node's plugin reports a fault: " + each.message,
                         fmt::format("see `ndp status {}`", gpu.index)};
    }
  }
  return std::nullopt;
}

std::optional<CheckResult> FindUser(const SelftestOptions& options, const FoundGpu& gpu) {
  std::string user = PodKnownToPlugin(options, gpu);
  if (user.empty()) user = StoredHolder(options, gpu);
  if (!user.empty()) {
    const bool may_lack_rights = geteuid() != 0 && user.contains("Permission denied");
    return CheckResult{Outcome::kSkipped, "", user,
                       may_lack_rights ? "run the selftest as root" : kWhenFreeStep};
  }
  if (gpu.pci_bus_id.empty() || gpu.IsCalled(options.even_if_used)) return std::nullopt;
  const auto process = AskChild(options.limit, [&] { SendValue(ProcessOnGpu(options, gpu)); });
  if (!process.ok()) {
    return CheckResult{Outcome::kSkipped, "",
                       "it is not known who uses it: " + process.error().message(), kKernelLogStep};
  }
  if (process->Text().empty()) return std::nullopt;
  return CheckResult{
      Outcome::kSkipped, "", process->Text(),
      fmt::format("stop that process; if it is only your desktop, add --even-if-used {}",
                  gpu.index)};
}

}  // namespace ndp::selftest
