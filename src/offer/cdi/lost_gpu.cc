#include "cdi/lost_gpu.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "cdi/device_nodes.h"
#include "cdi/driver_access.h"
#include "config/deployment.h"

namespace ndp::cdi {
namespace {

GpuAnswers AnswersWith(const Condition& fault, const inventory::MachineState& machine) {
  if (!fault.blocks) return GpuAnswers::kAll;
  const Reason& reason = fault.reason;
  if (reason == Reason::kGpuLost || reason == Reason::Xid(79)) {
    // The hook does not ask for a GPU that the driver no longer lists.
    const inventory::Gpu* gpu = machine.FindUuid(fault.target.gpu);
    const bool is_lost = fault.remedy >= Remedy::kReboot && gpu != nullptr && gpu->present;
    return is_lost ? GpuAnswers::kOneIsLost : GpuAnswers::kInDoubt;
  }
  // Not GpuMissing: the hook asks for such a GPU only if it is among the unreadable ones.
  const bool may_fail = reason == Reason::kGpuHangs || reason == Reason::Xid(119) ||
                        reason == Reason::Xid(120) || reason == Reason::kGpuUnreadable;
  return may_fail ? GpuAnswers::kInDoubt : GpuAnswers::kAll;
}

// The change replaces ndp's pod, whose image asks the hook for all GPUs.
std::string HowToChooseAuto(config::Deployment deployment) {
  return fmt::format("{}; so that ndp's new pod starts, also {}",
                     config::HowToSet(deployment, "DEVICE_LIST_STRATEGY", "auto"),
                     deployment == config::Deployment::kNdp
                         ? "set devicePlugin.env.NVIDIA_VISIBLE_DEVICES=void"
                         : config::HowToSet(deployment, "NVIDIA_VISIBLE_DEVICES", "void"));
}

}  // namespace

GpuAnswers HowGpusAnswer(const inventory::MachineState& machine, const Conditions& conditions) {
  GpuAnswers worst = GpuAnswers::kAll;
  for (const inventory::UnreadableGpu& gpu : machine.unreadable) {
    worst = std::max(worst, gpu.lost ? GpuAnswers::kOneIsLost : GpuAnswers::kInDoubt);
  }
  for (const Condition& fault : conditions.Of(ConditionSource::kGpu)) {
    worst = std::max(worst, AnswersWith(fault, machine));
  }
  return worst;
}

Delivery AvoidLegacyHook(const resources::Inputs& in, Delivery usual, GpuAnswers answers) {
  if (answers == GpuAnswers::kAll) return usual;
  for (const config::DeviceListStrategy strategy : MountsInPlaceOf(in.settings, usual)) {
    config::Settings settings = in.settings;
    settings.plugin.device_list_strategies = {strategy};
    Delivery mounts = ChooseDelivery(settings, usual.facts);
    const auto stops_all = [](const Condition& each) {
      return each.blocks && each.target == Target();
    };
    if (std::ranges::any_of(FindMissingNodes(in, mounts, /*has_seen_nodes=*/true), stops_all) ||
        std::ranges::any_of(
            FindLacks(settings, *in.machine, usual.facts, config::Api::kDevicePlugin), stops_all)) {
      continue;
    }
    mounts.is_auto = mounts.may_change = true;
    mounts.adds_hooks = usual.adds_hooks;  // for the CDI files of older pods
    mounts.why = fmt::format(
        "a GPU is lost or does not answer, so NVIDIA's legacy hook may start no container with {}",
        usual.name());
    return mounts;
  }
  return usual;
}

std::vector<Condition> CheckLegacyHook(const resources::Inputs& in, const Delivery& delivery,
                                       GpuAnswers answers) {
  const NodeFacts& facts = delivery.facts;
  // A CDI entry turns the hook off.
  const bool may_use_cdi = delivery.uses_cdi() && facts.runtime.cdi != Fact::kNo;
  if (answers != GpuAnswers::kOneIsLost || !delivery.uses_nvidias_runtime() || may_use_cdi ||
      facts.platform != inventory::Platform::kNvml || facts.toolkit.is_legacy != Fact::kYes) {
    return {};
  }
  const config::Deployment deployment = in.settings.plugin.deployment;
  std::string step = "drain and reboot the node";
  // The GPU Operator refuses auto only if its CDI is enabled, and the strategy then names CDI.
  if (delivery.may_change || deployment != config::Deployment::kGpuOperator ||
      !delivery.uses_cdi()) {
    step += "; to use the other GPUs until then, ";
    step += delivery.may_change ? "use NVIDIA's container toolkit 1.18 or later in its mode auto"
                                : HowToChooseAuto(deployment);
  }
  std::vector<Condition> conditions;
  conditions.reserve(in.resources.resources.size());
  for (const resources::Resource& resource : in.resources.resources) {
    // Neither a fault nor a remedy: the other GPUs work, and so do their running pods.
    conditions.push_back(
        {.target = {.resource = resource.name},
         .reason = Reason::kLegacyHookFails,
         .message = fmt::format("a GPU is lost, and with {} NVIDIA's legacy hook then starts no "
                                "container on the other GPUs",
                                delivery.name()),
         .next_step = step,
         .blocks = true,
         .cause = Cause::kTransition});
  }
  return conditions;
}

}  // namespace ndp::cdi
