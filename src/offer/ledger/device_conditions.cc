#include "ledger/device_conditions.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <iterator>
#include <optional>
#include <ranges>
#include <set>
#include <utility>

#include "base/ids.h"
#include "ledger/ledger.h"
#include "mps/status_files.h"
#include "report/awaited_pods.h"

namespace ndp::ledger {
namespace {

using resources::Inputs;

// NVML's compute modes.
constexpr int kExclusiveThread = 1;
constexpr int kProhibited = 2;
constexpr int kExclusiveProcess = 3;

void CheckIndices(const Inputs& in, std::vector<Condition>& conditions) {
  if (in.machine->indices_valid ||
      in.settings.plugin.device_id_strategy != config::DeviceIdStrategy::kIndex) {
    return;
  }
  conditions.push_back({.reason = Reason::kIndicesChanging,
                        .message = "GPUs were added or removed, so an index may mean another GPU",
                        .next_step = "none: the GPUs are being scanned again",
                        .blocks = true,
                        .cause = Cause::kTransition,
                        .remedy = Remedy::kWait});
}

void CheckImexChannels(const Inputs& in, std::vector<Condition>& conditions) {
  for (const int channel : in.settings.imex.channel_ids) {
    const std::string node = ImexChannelNode(channel);
    if (in.machine->device_nodes.contains(node)) continue;
    conditions.push_back(
        {.reason = Reason::kImexChannelMissing,
         .message = fmt::format("IMEX channel {} is {}, and {} is missing", channel,
                                in.settings.imex.required ? "required" : "configured", node),
         .next_step = "create the channel, or remove it from the configuration",
         .blocks = in.settings.imex.required});
  }
}

void CheckMps(const Inputs& in, const resources::Resource& resource, mps::StatusReader& status,
              std::vector<Condition>& conditions) {
  const bool uses_mps = std::ranges::any_of(
      resource.devices, [](const resources::Device& device) { return device.mps.has_value(); });
  if (!uses_mps) return;
  std::ranges::move(status.OfResource(in.settings.plugin.mps_root_ctr_path, resource,
                                      in.settings.plugin.deployment),
                    std::back_inserter(conditions));
}

// Polls need a minute to see that MPS has not restored the mode. If its program has been killed,
// its record counts only until then, because the administrator may restore the mode by hand.
bool IsLeftExclusiveByMps(const Inputs& in, const inventory::Gpu& gpu) {
  const config::Plugin& plugin = in.settings.plugin;
  if (plugin.mps_root.empty() || !mps::WasMadeExclusive(plugin.mps_root_ctr_path, gpu.pci_bus_id))
    return false;
  const auto& polling = in.settings.health.polling;
  const bool awaits_poll = !gpu.compute_mode && polling.enabled && polling.checks.compute_mode;
  return awaits_poll || mps::ProgramRuns(plugin.mps_root_ctr_path);
}

// Whether the state of the GPU allows what the device is offered for.
void CheckUse(const Inputs& in, const resources::Resource& resource,
              const resources::Device& device, std::vector<Condition>& conditions) {
  const inventory::Gpu* gpu = in.machine->FindUuid(device.gpu_uuid);
  if (gpu == nullptr) return;
  constexpr const char* kSetDefault = "nvidia-smi --compute-mode=0";
  constexpr const char* kAwaitMps = "none: MPS restores the mode when its pods have terminated";
  const Target target = device.target(resource.name);
  const bool is_sliced = device.shared() && resource.sharing != config::SharingStrategy::kMps;
  if (gpu->compute_mode == kProhibited) {
    conditions.push_back({.target = target,
                          .reason = Reason::kComputeProhibited,
                          .message = "the compute mode is prohibited",
                          .next_step = kSetDefault,
                          .blocks = true});
  } else if (is_sliced && IsExclusive(*gpu)) {
    conditions.push_back({.target = target,
                          .reason = Reason::kComputeExclusive,
                          .message = "the compute mode allows only one process, but the GPU is "
                                     "shared without MPS",
                          .next_step = IsHeldByMps(*gpu, conditions) ? kAwaitMps : kSetDefault,
                          .blocks = true});
  } else if (is_sliced && IsLeftExclusiveByMps(in, *gpu)) {
    conditions.push_back({.target = target,
                          .reason = Reason::kComputeExclusive,
                          .message = "MPS has not restored the default compute mode yet",
                          .next_step = IsHeldByMps(*gpu, conditions)
                                           ? kAwaitMps
                                           : "if this continues, read the log of the MPS pod",
                          .blocks = true,
                          .cause = Cause::kTransition,
                          .remedy = Remedy::kWait});
  }
  if (gpu->needs_imex_recovery) {
    conditions.push_back({.target = target,
                          .reason = Reason::kImexDomainFailed,
                          .message = "the node's IMEX domain needs recovery",
                          .next_step = "restart the nvidia-imex daemon",
                          .blocks = in.settings.imex.required});
  }
}

// The resource under which a pod holds the device in another way: by another name, as a GPU instead
// of its MIG devices, as all GPUs instead of one, or the reverse; or with other sharing.
std::optional<std::string> HeldElsewhere(const Inputs& in, const resources::Resource& resource,
                                         const resources::Device& device,
                                         mps::StatusReader& status) {
  const auto includes = [&](std::string_view whole, std::string_view part) {
    if (whole != device.gpu_uuid && !IsAllGpus(whole)) return false;
    const inventory::Gpu* gpu = in.machine->FindUuid(part);
    return gpu != nullptr && (gpu->uuid == whole || IsAllGpus(whole));
  };
  const auto is_exclusive = [&] {
    const inventory::Gpu* gpu = in.machine->FindUuid(device.gpu_uuid);
    const std::string& root = in.settings.plugin.mps_root_ctr_path;
    return gpu == nullptr ||
           IsExclusiveWithMps(*gpu, status.ReadinessFor(root, resource.name, *gpu));
  };
  for (const std::string& name : in.pods.ResourceNames()) {
    for (const auto& [id, pod] : in.pods.Ids(name)) {
      const std::string_view held = StripReplica(id);
      if (held == device.uuid) {
        const bool excludes_mps = device.mps && !in.pods.HasPipe(name, id) && is_exclusive();
        if (name != resource.name || !IsHeldAsAdvertised(KindOfId(id), excludes_mps, device))
          return name;
      } else if (includes(held, device.uuid) || includes(device.uuid, held)) {
        return name;
      }
    }
  }
  return std::nullopt;
}

// Adds the UIDs of the pods that hold a share of the device with the other kind of sharing.
void AddOldPods(const Inputs& in, const resources::Resource& resource,
                const resources::Device& device, std::span<const ClaimedDevice> claims,
                std::set<std::string>& pods) {
  const bool has_mps = device.mps.has_value();
  for (const auto& [id, pod] : in.pods.Ids(resource.name)) {
    if (StripReplica(id) == device.uuid && in.pods.HasPipe(resource.name, id) != has_mps)
      pods.insert(pod);
  }
  for (const ClaimedDevice& held : claims) {
    if (held.uuid != device.uuid || !held.pipe) continue;
    // The containers of a claim that has lost its pipe can have started with either kind.
    if (!held.lost_pipe && held.lacks_pipe() != has_mps) continue;
    pods.insert(held.pods.begin(), held.pods.end());
    if (held.pods.empty()) pods.insert(held.claim);
  }
}

std::string DescribeOldPods(const std::set<std::string>& pods, bool has_mps) {
  constexpr std::size_t kMostPods = 20;
  return fmt::format(
      "{} {} from before the change {}: {}{}", pods.size(), pods.size() == 1 ? "pod" : "pods",
      has_mps ? "to MPS can still use the GPU without MPS" : "to time-slicing can still use MPS",
      fmt::join(pods | std::views::take(kMostPods), ", "),
      pods.size() > kMostPods ? fmt::format(" and {} more", pods.size() - kMostPods) : "");
}

}  // namespace

std::vector<Condition> FindDeviceConditions(const Inputs& in, mps::StatusReader& mps_status) {
  std::vector<Condition> conditions;
  CheckIndices(in, conditions);
  CheckImexChannels(in, conditions);
  const config::Plugin& settings = in.settings.plugin;
  if (!settings.mps_root.empty()) {
    std::ranges::move(mps_status.OfNode(settings.mps_root_ctr_path),
                      std::back_inserter(conditions));
  }
  const bool pods_unknown = std::ranges::any_of(
      in.conditions.Of(ConditionSource::kPods),
      [](const Condition& each) { return each.reason == Reason::kPodsUnknown; });
  for (const resources::Resource& resource : in.resources.resources) {
    CheckMps(in, resource, mps_status, conditions);
    for (const resources::Device& device : resource.devices) {
      CheckUse(in, resource, device, conditions);
      if (const auto holder = HeldElsewhere(in, resource, device, mps_status)) {
        conditions.push_back(
            {.target = device.target(resource.name),
             .reason = Reason::kHeldByPod,
             .message =
                 fmt::format("a pod from before the change still holds the device as {}", *holder),
             .next_step = std::string(report::kAwaitPodsStep) +
                          (pods_unknown ? report::kThenPodsUnknown : ""),
             .blocks = true,
             .cause = Cause::kTransition,
             .remedy = Remedy::kWait,
             .awaits_pods = true});
      }
    }
  }
  return conditions;
}

std::vector<Condition> FindMixedSharing(const Inputs& in, std::span<const ClaimedDevice> claims,
                                        std::span<const Condition> of_dra) {
  std::vector<Condition> conditions;
  for (const resources::Resource& resource : in.resources.resources) {
    std::set<std::string> pods;
    for (const resources::Device& device : resource.devices) {
      if (!device.shared()) continue;
      const Target target = device.target(resource.name);
      const auto waits = [&target](const Condition& each) {
        const bool is_of_change = each.cause == Cause::kTransition ||
                                  each.reason == Reason::kMpsNotReady ||
                                  each.reason == Reason::kComputeExclusive;
        return each.blocks && is_of_change && each.target.Overlaps(target);
      };
      if (std::ranges::none_of(in.conditions.Of(ConditionSource::kDevices), waits) &&
          std::ranges::none_of(of_dra, waits)) {
        AddOldPods(in, resource, device, claims, pods);
      }
    }
    if (pods.empty()) continue;
    // A target with a GPU would send all new pods to the GPUs that have no old ones.
    conditions.push_back(
        {.target = {.resource = resource.name},
         .reason = Reason::kMixedSharing,
         .message = DescribeOldPods(pods, resource.sharing == config::SharingStrategy::kMps),
         .cause = Cause::kTransition});
  }
  return conditions;
}

bool IsExclusive(const inventory::Gpu& gpu) {
  return gpu.compute_mode == kExclusiveProcess || gpu.compute_mode == kExclusiveThread;
}

bool IsExclusiveWithMps(const inventory::Gpu& gpu, mps::DaemonReadiness daemon) {
  return IsExclusive(gpu) || daemon == mps::DaemonReadiness::kExclusiveMode;
}

bool IsHeldByMps(const inventory::Gpu& gpu, const std::vector<Condition>& of_devices) {
  return std::ranges::any_of(of_devices, [&gpu](const Condition& each) {
    return each.reason == Reason::kHeldByPod && each.target == Target{.gpu = gpu.uuid};
  });
}

std::string ImexChannelNode(int channel) {
  return fmt::format("/dev/nvidia-caps-imex-channels/channel{}", channel);
}

}  // namespace ndp::ledger
