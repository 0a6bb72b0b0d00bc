#include "observe/observation.h"

#include <fmt/format.h>

#include <algorithm>
#include <optional>
#include <utility>

#include "base/fabric_steps.h"
#include "inventory/pci_bus.h"

namespace ndp::observe {
namespace {

constexpr const char* kRegainAccess =
    "run nvidia-smi on the node; if it shows all GPUs, delete the observer's pod so that a new "
    "container gets access, and check its permissions if that does not help "
    "(docs/observe.md#if-the-observer-is-not-ready); otherwise look for NVRM messages in the "
    "kernel log; if nvidia-smi reports a version mismatch, drain and reboot the node";
constexpr const char* kUseNvidiasRuntime =
    "the observer gets the driver from NVIDIA's container runtime; check that nvidia-smi works on "
    "the node, and set runtimeClassName in the observer's DaemonSet "
    "(docs/observe.md#if-the-observer-is-not-ready)";

constexpr int kDrainPeerToPeer = 3;  // a recovery action

std::string StepWithoutDriver(const Condition& condition, std::optional<Code> error,
                              const inventory::MachineState& machine) {
  if (error == Code::kPermissionDenied) return condition.next_step;
  const bool never_had_driver = machine.platform == inventory::Platform::kUnknown;
  return never_had_driver && error == Code::kNotFound ? kUseNvidiasRuntime : kRegainAccess;
}

std::string ManualResetStep(const std::string& gpu) {
  return fmt::format(
      "cordon the node, and delete any pods that use the GPU; stop the node's device plugin, "
      "observer and other GPU monitors; on the node, run `nvidia-smi --gpu-reset -i {}`; if the "
      "reset fails, drain and reboot the node",
      gpu);
}

Condition PartlyObserved(const std::string& gpu, std::string message, std::string next_step) {
  return {.target = {.gpu = gpu},
          .reason = Reason::kPartlyObserved,
          .message = std::move(message),
          .next_step = std::move(next_step)};
}

// NVML hides the instances that a process may not open, and still accepts its registration for
// events. So only an instance whose profile can be read proves the permission.
bool MayLackMigPermission(const inventory::Gpu& gpu) {
  const auto is_readable = [](const inventory::MigDevice& mig) {
    return mig.gpu_instance_profile.has_value();
  };
  return gpu.mig_enabled() &&
         (gpu.mig_failure || gpu.mig.empty() || !std::ranges::all_of(gpu.mig, is_readable));
}

// The GPU is known only from the PCI bus, and the driver reports no error for any GPU.
bool IsOutsideContainer(const Condition& condition, const inventory::MachineState& machine) {
  return !condition.target.gpu.empty() && machine.FindUuid(condition.target.gpu) == nullptr &&
         std::ranges::all_of(machine.unreadable, &inventory::UnreadableGpu::denied);
}

std::optional<Condition> FindGap(const inventory::Gpu& gpu, bool denied,
                                 const std::vector<Condition>& conditions) {
  if (MayLackMigPermission(gpu)) {
    return PartlyObserved(
        gpu.uuid,
        "the GPU is in MIG mode, and without the permission for MIG the observer can miss XIDs",
        "look for XIDs in the node's kernel log");
  }
  const Condition* unwatched = nullptr;
  for (const Condition& each : conditions) {
    if (!each.target.Overlaps({.gpu = gpu.uuid})) continue;
    if (each.blocks) return std::nullopt;  // the fault explains why calls fail
    if (each.reason == Reason::kEventsNotWatched) unwatched = &each;
  }
  if (denied) return PartlyObserved(gpu.uuid, "the observer cannot access the GPU", kRegainAccess);
  if (unwatched == nullptr) return std::nullopt;
  return PartlyObserved(gpu.uuid, unwatched->message, kRegainAccess);
}

}  // namespace

bool MayComeFromLostAccess(const Condition& condition) {
  const Reason& reason = condition.reason;
  return reason == Reason::kGpuMissing || reason == Reason::kGpuUnreadable ||
         reason == Reason::kDriverError || reason == Reason::kNoPermission;
}

std::vector<Condition> ObservedConditions(const std::vector<Condition>& found,
                                          const inventory::MachineState& machine,
                                          const ObserverAccess& access) {
  const bool is_broken = access.driver_hangs ||
                         std::ranges::any_of(machine.unreadable, &inventory::UnreadableGpu::lost);
  const auto is_lack_of_driver = [is_broken](const Condition& each) {
    return each.reason == Reason::kDriverUnavailable && each.target == Target{} && !is_broken;
  };
  const bool lacks_driver = std::ranges::any_of(found, is_lack_of_driver);
  const auto is_denied = [&](const std::string& gpu) {
    return lacks_driver || access.denied.contains(gpu);
  };
  std::vector<Condition> observed;
  for (Condition each : found) {
    const std::string gpu = each.target.gpu;
    if (is_lack_of_driver(each)) {
      each.blocks = false;
      each.next_step = StepWithoutDriver(each, access.driver_error, machine);
    } else if (IsOutsideContainer(each, machine)) {
      each = PartlyObserved(gpu, "the PCI bus has a GPU that the observer cannot access",
                            kRegainAccess);
    } else if (each.reason == Reason::kNoPermission ||
               (MayComeFromLostAccess(each) && is_denied(gpu))) {
      continue;
    } else {
      const bool is_of_guest = each.next_step.ends_with(kFabricStepOfGuest);
      each.next_step = StepWithoutPlugin(each);
      if (is_of_guest && !each.next_step.ends_with(kFabricStepOfGuest))
        each.next_step += kFabricStepOfGuest;
    }
    observed.push_back(std::move(each));
  }
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (!gpu.excluded.empty()) continue;
    if (auto gap = FindGap(gpu, is_denied(gpu.uuid), observed)) observed.push_back(*std::move(gap));
  }
  std::erase_if(observed,
                [](const Condition& each) { return each.reason == Reason::kEventsNotWatched; });
  return observed;
}

std::string StepWithoutPlugin(const Condition& condition) {
  const Reason& reason = condition.reason;
  std::string reset = ManualResetStep(condition.target.gpu);
  if (reason == Reason::kGpuMissing || reason == Reason::kGpuUnreadable) {
    return fmt::format(
        "look for NVRM and PCIe errors in the kernel log; drain and reboot the node; if the GPU "
        "does not return, {}; if that fails too, reseat or replace the GPU",
        inventory::kPowerCycleStep);
  }
  if (reason == Reason::kNvSwitchError)
    return "read the fabric manager's log; drain and reboot the node";
  if (reason == Reason::kRepeatedFaults) return "have the GPU inspected";
  if (reason == Reason::kUncorrectableEcc)
    return reset + "; if the errors return, run NVIDIA's field diagnostic";
  if (condition.remedy == Remedy::kReset) return reset;
  if (condition.remedy == Remedy::kReboot || condition.remedy == Remedy::kBusReset) {
    return fmt::format(
        "drain and reboot the node; if the GPU does not return, {}; if the fault recurs, check the "
        "GPU's power, cooling and slot",
        inventory::kPowerCycleStep);
  }
  if (reason == Reason::kNvLinkDown || reason == Reason::kNoFabric ||
      reason == Reason::kNotInFabric) {
    return "check the GPU's NVLinks, and the state, version and log of nvidia-fabricmanager if the "
           "node has NVSwitches; if the fault persists, " +
           reset;
  }
  if (reason == Reason::kGpuHangs || reason == Reason::kDriverUnavailable) {
    return "look for NVRM messages in the kernel log; if the fault persists, drain and reboot the "
           "node";
  }
  const bool needs_clear = reason.id() == Reason::kXid || reason == Reason::kRecoveryAction ||
                           reason == Reason::kGpuLost || reason == Reason::kResetPending;
  if (!needs_clear || condition.remedy != Remedy::kNone) return condition.next_step;
  return fmt::format("{}; after the repair, delete the observer's pod if the fault does not clear",
                     condition.recovery_action == kDrainPeerToPeer
                         ? "stop the applications that use peer-to-peer traffic with this GPU"
                         : "look for NVRM messages in the kernel log");
}

void MarkAsObserved(report::NodeReport& node) {
  node.observer = true;
  for (report::GpuReport& gpu : node.gpus) {
    gpu.offered.clear();
    const bool has_gap = std::ranges::any_of(node.conditions, [&gpu](const Condition& each) {
      return each.reason == Reason::kPartlyObserved && each.target.gpu == gpu.uuid;
    });
    if (!has_gap || gpu.state != GpuState::kAvailable) continue;
    gpu.state = GpuState::kPartlyObserved;
    gpu.health = report::Health::kUnknown;
    gpu.availability = report::Availability::kNone;
  }
  // Their conditions decide whether these GPUs are broken.
  if (!node.HasCondition(Reason::kGpuUnreadable)) node.unreadable_gpus.clear();
}

}  // namespace ndp::observe
