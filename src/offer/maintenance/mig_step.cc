#include "maintenance/mig_step.h"

#include <algorithm>

#include "maintenance/reset_steps.h"

namespace ndp::maintenance {
namespace {

Status StatusOfMigCall(const nvml::Reply<>& reply) {
  if (reply) return {};
  return Error(
      reply.error().status == nvml::kInUse ? Code::kUnavailable : Code::kInternal,
      reply.error().Message() + (reply.error().no_permission() ? kLayoutNeedsPrivileges : ""));
}

GpuInstances InstancesOf(const nvml::Gpu& gpu) {
  return gpu.mig_setup && *gpu.mig_setup ? (*gpu.mig_setup)->instances : GpuInstances();
}

Status CheckUnchanged(nvml::Driver& driver, const nvml::Gpu& seen) {
  NDP_TRY(const nvml::Gpu now, ReadGpuAt(driver, seen.pci_bus_id));
  if (now.uuid == seen.uuid && now.mig_mode == seen.mig_mode &&
      now.mig_devices == seen.mig_devices && InstancesOf(now) == InstancesOf(seen)) {
    return {};
  }
  return Error(Code::kInternal, "another program has changed the GPU meanwhile");
}

// If a monitor keeps a GPU instance open, only its compute instances get destroyed. Without them it
// has no device, so this creates them again.
Status RefillInstance(const nvml::GpuInstance& instance, GpuTools& tools) {
  NDP_TRY(const std::shared_ptr<nvml::Driver> driver, tools.OpenDriver());
  NDP_TRY(const nvml::Gpu gpu, ReadGpuAt(*driver, tools.pci_bus_id()));
  const auto was_emptied = [&](const nvml::GpuInstance& each) {
    return each.id == instance.id && each.compute_slices.empty();
  };
  if (std::ranges::none_of(InstancesOf(gpu), was_emptied)) return {};
  return StatusOfMigCall(driver->CreateGpuInstance(tools.pci_bus_id(), instance));
}

}  // namespace

bool StepResetsGpu(const GpuPlan& plan) {
  const auto& capability = plan.gpu.compute_capability;
  return plan.switches_mode() && capability && capability->first == kAmpereCapability;
}

Status RunMigStep(const GpuPlan& plan, GpuTools& tools) {
  const std::string& pci = plan.gpu.pci_bus_id;
  NDP_TRY(std::shared_ptr<nvml::Driver> driver, tools.OpenDriver());
  NDP_TRY(CheckUnchanged(*driver, plan.gpu));
  for (const nvml::GpuInstance& instance : plan.changes.destroy) {
    Status destroyed = StatusOfMigCall(driver->DestroyGpuInstance(pci, instance.id));
    if (destroyed.ok()) continue;
    driver.reset();  // it still shows what was destroyed
    const Status refilled = RefillInstance(instance, tools);
    if (refilled.ok()) return destroyed;
    return Error(destroyed.error().code(),
                 destroyed.error().message() +
                     "; its device cannot be restored: " + refilled.error().message());
  }
  if (plan.sets_mode()) {
    if (StepResetsGpu(plan)) {
      // NVML asks nvidia-persistenced to let go through a socket that a container may not have.
      driver.reset();
      const auto set_mode = [&]() -> Status {
        NDP_TRY(const std::shared_ptr<nvml::Driver> alone, tools.OpenDriver());
        return StatusOfMigCall(alone->SetMigMode(pci, plan.enable));
      };
      NDP_TRY(WithoutPersistence(tools, set_mode));
    } else {
      NDP_TRY(StatusOfMigCall(driver->SetMigMode(pci, plan.enable)));
    }
    if (plan.changes.create.empty()) return {};
    driver.reset();  // the GPU may have been reset
    NDP_TRY(driver, tools.OpenDriver());
  }
  for (const nvml::GpuInstance& instance : plan.changes.create) {
    NDP_TRY(StatusOfMigCall(driver->CreateGpuInstance(pci, instance)));
  }
  return {};
}

Status VerifyMigStep(const GpuPlan& plan, const inventory::MachineState& machine) {
  const InstanceChanges& changes = plan.changes;
  GpuInstances expected;
  for (const GpuInstances* part : {&changes.keep, &changes.destroy_later, &changes.create}) {
    expected.insert(expected.end(), part->begin(), part->end());
  }
  const auto same = [](nvml::GpuInstance a, const nvml::GpuInstance& b) {
    a.id = b.id;
    return a == b;
  };
  const inventory::Gpu* gpu = machine.FindUuid(plan.gpu.uuid);
  if (gpu != nullptr && gpu->mig_mode == nvml::MigMode{plan.enable, plan.enable} &&
      std::ranges::is_permutation(InstancesOf(*gpu), expected, same)) {
    return {};
  }
  return Error(Code::kInternal, "the driver has accepted the change, but does not show it");
}

}  // namespace ndp::maintenance
