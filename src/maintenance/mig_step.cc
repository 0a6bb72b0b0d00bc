#include "maintenance/mig_step.h"

#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <algorithm>
#include <cerrno>

#include "base/log.h"
#include "base/text.h"
#include "health/machine.h"
#include "nvml/dl_driver.h"
#include "os/file.h"

namespace ndp::maintenance {
namespace {

Status StatusOfMigCall(const nvml::Reply<>& reply) {
  return reply ? Status() : Status(reply.error().ToError());
}

GpuInstances InstancesOf(const nvml::Gpu& gpu) {
  return gpu.mig_setup && *gpu.mig_setup ? (*gpu.mig_setup)->instances : GpuInstances();
}

bool ResetsForMigMode(const nvml::Gpu& gpu) {
  return gpu.compute_capability && gpu.compute_capability->first == kAmpereCapability;
}

Status CheckUnchanged(nvml::Driver& driver, const nvml::Gpu& seen) {
  const auto identity = driver.Identify(seen.pci_bus_id);
  if (!identity) return identity.error().ToError();
  const auto now = driver.ReadGpu(identity->index);
  if (!now) return now.error().ToError();
  if (now->uuid == seen.uuid && now->mig_mode == seen.mig_mode &&
      now->mig_devices == seen.mig_devices && InstancesOf(*now) == InstancesOf(seen)) {
    return {};
  }
  return Error(Code::kUnavailable, "another program has changed the GPU meanwhile");
}

Result<unsigned> CapabilityMajor(const os::HostFs& host, const os::HostFs& devices) {
  const std::string drivers = host.Read("/proc/devices").value_or("");
  for (const std::string_view line : Split(drivers, '\n')) {
    if (!line.ends_with(" nvidia-caps")) continue;
    if (const auto number = ParseUnsigned(Split(Trim(line), ' ')[0])) {
      return static_cast<unsigned>(*number);
    }
  }
  NDP_TRY(const os::DeviceNode config, devices.Device("/dev/nvidia-caps/nvidia-cap1"));
  return config.major;
}

}  // namespace

Status RunMigStep(const GpuPlan& plan, const ResetSteps& reset, int lock_fd) {
  const std::string& pci = plan.gpu.pci_bus_id;
  nvml::DlLoader loader(reset.driver_root);
  loader.ReadMigSetups(true);
  NDP_TRY(std::shared_ptr<nvml::Driver> driver, loader.Open());
  NDP_TRY(CheckUnchanged(*driver, plan.gpu));
  log::Info("changing the MIG layout", {{"gpu", plan.gpu.uuid}, {"plan", plan.Text()}});
  for (const nvml::GpuInstance& instance : plan.changes.destroy) {
    NDP_TRY(StatusOfMigCall(driver->DestroyGpuInstance(pci, instance.id)));
  }
  if (plan.sets_mode()) {
    if (plan.switches_mode() && ResetsForMigMode(plan.gpu)) {
      // NVML asks nvidia-persistenced to let go through a socket that a container may not have.
      driver.reset();
      const auto set_mode = [&]() -> Status {
        NDP_TRY(const std::shared_ptr<nvml::Driver> alone, loader.Open());
        return StatusOfMigCall(alone->SetMigMode(pci, plan.enable));
      };
      NDP_TRY(reset.WithoutPersistence(lock_fd, set_mode));
    } else {
      NDP_TRY(StatusOfMigCall(driver->SetMigMode(pci, plan.enable)));
    }
    if (plan.changes.create.empty()) return {};
    driver.reset();  // the GPU may have been reset
    NDP_TRY(driver, loader.Open());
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

Status CreateCapabilityNode(const config::Common& common, const std::string& path) {
  const os::HostFs devices = health::DevicesRoot(common);
  NDP_TRY(const unsigned kind, CapabilityMajor(os::HostFs(common.host_root), devices));
  const auto number = ParseUnsigned(path.substr(path.find_last_not_of("0123456789") + 1));
  NDP_CHECK(number.has_value());
  const std::filesystem::path file = devices.Path(path);
  NDP_TRY(os::MakeDirectory(file.parent_path()));
  constexpr mode_t kMode = 0444;  // the driver's default
  if (mknod(file.c_str(), S_IFCHR | kMode, makedev(kind, static_cast<unsigned>(*number))) != 0) {
    return errno == EEXIST ? Status() : ErrnoError(errno, "create " + file.string());
  }
  // The umask may have cut the mode.
  return chmod(file.c_str(), kMode) == 0 ? Status() : ErrnoError(errno, "chmod " + file.string());
}

}  // namespace ndp::maintenance
