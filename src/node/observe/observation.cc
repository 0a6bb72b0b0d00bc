#include "observe/observation.h"

#include <fmt/format.h>

#include <algorithm>
#include <optional>
#include <utility>

#include "base/text.h"
#include "report/advice_text.h"

namespace ndp::observe {
namespace {

constexpr const char* kRegainAccess =
    "run nvidia-smi on the node; if it shows all GPUs, delete the observer's pod so that a new "
    "container gets access; otherwise look for NVRM messages in the kernel log";
constexpr const char* kUseNvidiasRuntime =
    "the observer gets the driver from NVIDIA's container runtime; check that nvidia-smi works on "
    "the node, and set runtimeClassName in the observer's DaemonSet "
    "(docs/observe.md#if-the-observer-is-not-ready)";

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
      each.next_step =
          machine.platform == inventory::Platform::kUnknown ? kUseNvidiasRuntime : kRegainAccess;
    } else if (IsOutsideContainer(each, machine)) {
      each = PartlyObserved(gpu, "the PCI bus has a GPU that the observer cannot access",
                            kRegainAccess);
    } else if (each.reason == Reason::kNoPermission ||
               (MayComeFromLostAccess(each) && is_denied(gpu))) {
      continue;
    }
    each.next_step = StepWithoutPlugin(each.next_step, gpu);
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

std::string StepWithoutPlugin(std::string_view step, const std::string& gpu) {
  std::vector<std::string> clauses;
  bool resets = false;
  for (const std::string_view clause : Split(step, ';')) {
    std::string text;
    bool needs_plugin = false;
    for (const auto& [part, code] : report::SplitCode(Trim(clause))) {
      if (!code) {
        text += part;
      } else if (part.starts_with("ndp reset")) {
        text += fmt::format("`nvidia-smi --gpu-reset -i {}`", gpu);
        resets = true;
      } else {
        text += fmt::format("`{}`", part);
        needs_plugin = needs_plugin || part.starts_with("ndp ");
      }
    }
    if (!needs_plugin && !text.empty()) clauses.push_back(std::move(text));
  }
  if (resets) {
    clauses.emplace_back(
        "before a reset, stop the node's device plugin, observer and other monitors");
  }
  if (clauses.empty()) return "after the repair, delete the observer's pod to clear the fault";
  return Join(clauses, "; ");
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
