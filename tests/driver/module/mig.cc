#include "mig.h"

#include <fcntl.h>
#include <linux/capability.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <bit>
#include <cstdio>

#include "events.h"
#include "nodes.h"

namespace standin {
namespace {

// In the place of a compute instance's ID: the GPU instance itself.
constexpr uint32_t kItself = 0xffffffff;
constexpr uint32_t kConfigMinor = 1;
constexpr uint32_t kMonitorMinor = 2;

uint32_t Bits(uint32_t start, uint32_t width) { return ((1U << width) - 1) << start; }

// In the order of /proc/driver/nvidia-caps/mig-minors.
uint32_t CapabilityMinor(int gpu, uint32_t instance, uint32_t compute) {
  const uint32_t own =
      kMonitorMinor + 1 + (gpu * kGpuInstanceIds + instance) * (1 + kComputeInstanceIds);
  return compute == kItself ? own : own + 1 + compute;
}

// The kernel makes a file in /proc and sends an event. It leaves the device node to programs.
void Announce(int gpu, uint32_t instance, uint32_t compute, bool exists) {
  char folder[96];
  char file[112];
  const int length = snprintf(folder, sizeof(folder),
                              "/proc/driver/nvidia/capabilities/gpu%d/mig/gi%u", gpu, instance);
  if (compute != kItself) snprintf(folder + length, sizeof(folder) - length, "/ci%u", compute);
  snprintf(file, sizeof(file), "%s/access", folder);
  if (exists) {
    mkdir(folder, 0755);
    const int fd = RealOpen(file, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    dprintf(fd, "DeviceFileMinor: %u\nDeviceFileMode: 292\nDeviceFileModify: %d\n",
            CapabilityMinor(gpu, instance, compute), TheMachine().fixed_nodes == 0);
    RealClose(fd);
  } else {
    unlink(file);
    rmdir(folder);
  }
  if (TheMachine().silent_mig_changes == 0) SendEvent(gpu, Notifier::kMigChanged);
}

bool Exists(int gpu, uint32_t instance, uint32_t compute) {
  if (instance >= kGpuInstanceIds || GpuAt(gpu).instances[instance].exists == 0) return false;
  return compute == kItself || (compute < kComputeInstanceIds &&
                                GpuAt(gpu).instances[instance].computes[compute].exists != 0);
}

bool IsHeld(int gpu, uint32_t instance, uint32_t compute) {
  for (const Subscription& each : TheRecords().subscriptions) {
    const bool matches = each.gpu == gpu && each.instance == instance && each.compute == compute;
    if (matches && IsAlive(each.process)) return true;
  }
  return false;
}

Status Record(const Subscription& subscription) {
  for (Subscription& place : TheRecords().subscriptions) {
    if (IsAlive(place.process)) continue;
    place = subscription;
    return Status::kOk;
  }
  return Status::kNoRoom;
}

// How many places the GPU instance has left, for all profiles together.
int Possibilities(const GpuInstance& instance) {
  int count = 0;
  for (const ComputeProfile& profile : kComputeProfiles) {
    count += std::popcount(FreeStarts(instance, profile));
  }
  return count;
}

}  // namespace

MigMode MigModeOf(int gpu) {
  const bool on = GpuAt(gpu).mig_on != 0;
  if (GpuAt(gpu).mig_change_pending == 0) return on ? MigMode::kOn : MigMode::kOff;
  return on ? MigMode::kOffAfterReset : MigMode::kOnAfterReset;
}

bool IsSubscription(Class type) {
  return type == Class::kGpuInstance || type == Class::kComputeInstance ||
         type == Class::kMigConfigSession || type == Class::kMigMonitorSession;
}

Status Subscribe(int gpu, const Allocation& allocation, const SubscriptionParameters& parameters) {
  const Guard guard;
  Subscription wanted{
      ThisProcess(), allocation.client, allocation.object, allocation.type, kNoGpu, 0, kItself};
  uint32_t minor = wanted.type == Class::kMigConfigSession ? kConfigMinor : kMonitorMinor;
  if (wanted.type == Class::kGpuInstance) {
    if (GpuAt(gpu).mig_on == 0) return Status::kNotSupported;
    if (parameters.id == kWholeGpuId) return Status::kOk;
    if (!HasInstances(gpu)) return Status::kNotSupported;
    wanted.gpu = gpu;
    wanted.instance = parameters.id;
  } else if (wanted.type == Class::kComputeInstance) {
    const Subscription* parent = SubscriptionOf(wanted.client, Class::kGpuInstance);
    if (parent == nullptr) return Status::kBadState;
    wanted.gpu = gpu;
    wanted.instance = parent->instance;
    wanted.compute = parameters.id;
  }
  if (wanted.gpu != kNoGpu) {
    if (!Exists(gpu, wanted.instance, wanted.compute)) return Status::kBadArgument;
    minor = CapabilityMinor(gpu, wanted.instance, wanted.compute);
  }
  if (!IsCapability(static_cast<int>(parameters.capability), minor)) return Status::kNoPermission;
  return Record(wanted);
}

void Unsubscribe(Handle client, Handle object) {
  const Guard guard;
  const Process self = ThisProcess();
  for (Subscription& each : TheRecords().subscriptions) {
    if (each.process == self && each.client == client && each.object == object) each.process = 0;
  }
}

uint32_t SubscribedMemoryMib(Handle client) {
  const Guard guard;
  const Subscription* own = SubscriptionOf(client, Class::kGpuInstance);
  return own == nullptr ? 0 : kGpuProfiles[GpuAt(own->gpu).instances[own->instance].profile].mib;
}

const Subscription* SubscriptionOf(Handle client, Class type) {
  const Process self = ThisProcess();
  for (const Subscription& each : TheRecords().subscriptions) {
    if (each.process == self && each.client == client && each.type == type) return &each;
  }
  return nullptr;
}

bool MayConfigure(Handle client) {
  __user_cap_header_struct header{.version = _LINUX_CAPABILITY_VERSION_3, .pid = 0};
  __user_cap_data_struct capabilities[2] = {};
  syscall(SYS_capget, &header, capabilities);
  return (capabilities[0].effective & CAP_TO_MASK(CAP_SYS_ADMIN)) != 0 ||
         SubscriptionOf(client, Class::kMigConfigSession) != nullptr;
}

bool HasInstances(int gpu) {
  for (const GpuInstance& instance : GpuAt(gpu).instances) {
    if (instance.exists != 0) return true;
  }
  return false;
}

// Guess: only memory, slices and the one engine for optical flow limit this.
uint32_t FreeStarts(int gpu, const GpuProfile& wanted) {
  uint32_t taken = 0;
  uint32_t slices = wanted.slices;
  uint32_t optical_flow = wanted.optical_flow;
  for (uint32_t id = 0; id < kGpuInstanceIds; ++id) {
    if (!Exists(gpu, id, kItself)) continue;
    const GpuProfile& other = kGpuProfiles[GpuAt(gpu).instances[id].profile];
    taken |= Bits(StartOf(other.width, id), other.width);
    slices += other.slices;
    optical_flow += other.optical_flow;
  }
  if (slices > kComputeSlices || optical_flow > 1) return 0;
  uint32_t starts = 0;
  for (uint32_t start = 0; start < kMemorySlices; ++start) {
    if ((taken & Bits(start, wanted.width)) == 0) starts |= 1U << start;
  }
  return starts & wanted.starts;
}

uint32_t FreeStarts(const GpuInstance& parent, const ComputeProfile& wanted) {
  const GpuProfile& room = kGpuProfiles[parent.profile];
  if (wanted.processors > room.processors) return 0;
  uint32_t taken = 0;
  for (const ComputeInstance& other : parent.computes) {
    if (other.exists != 0) taken |= Bits(other.start, kComputeProfiles[other.profile].width);
  }
  uint32_t starts = 0;
  for (uint32_t start = 0; start + wanted.slices <= room.slices; start += wanted.width) {
    if ((taken & Bits(start, wanted.width)) == 0) starts |= 1U << start;
  }
  return starts;
}

// Guess: the firmware takes the last place.
uint32_t CreateGpuInstance(int gpu, const GpuProfile& profile, uint32_t starts) {
  const uint32_t id = IdAt(profile.width, std::bit_width(starts) - 1);
  GpuAt(gpu).instances[id] = {1, static_cast<uint32_t>(&profile - kGpuProfiles), {}};
  Announce(gpu, id, kItself, true);
  return id;
}

// The kernel takes the place that leaves the most possibilities.
uint32_t CreateComputeInstance(int gpu, uint32_t parent, uint32_t profile, uint32_t starts) {
  GpuInstance& instance = GpuAt(gpu).instances[parent];
  uint32_t id = 0;
  while (instance.computes[id].exists != 0) ++id;
  GpuInstance trial = instance;
  int most = -1;
  for (uint32_t start = 0; start < kComputeSlices; ++start) {
    trial.computes[id] = {1, profile, start};
    if ((starts >> start & 1) == 0 || Possibilities(trial) <= most) continue;
    most = Possibilities(trial);
    instance.computes[id] = trial.computes[id];
  }
  Announce(gpu, parent, id, true);
  return id;
}

Status DestroyGpuInstance(int gpu, uint32_t id) {
  if (!Exists(gpu, id, kItself)) return Status::kBadArgument;
  if (IsHeld(gpu, id, kItself)) return Status::kStateInUse;
  for (const ComputeInstance& compute : GpuAt(gpu).instances[id].computes) {
    if (compute.exists != 0) return Status::kStateInUse;
  }
  GpuAt(gpu).instances[id].exists = 0;
  Announce(gpu, id, kItself, false);
  return Status::kOk;
}

Status DestroyComputeInstance(int gpu, uint32_t parent, uint32_t id) {
  if (id == kItself || !Exists(gpu, parent, id)) return Status::kBadArgument;
  if (IsHeld(gpu, parent, id)) return Status::kStateInUse;
  GpuAt(gpu).instances[parent].computes[id].exists = 0;
  Announce(gpu, parent, id, false);
  return Status::kOk;
}

Status SetMigMode(int gpu, bool on) {
  Gpu& state = GpuAt(gpu);
  if (!on && HasInstances(gpu)) return Status::kStateInUse;  // the status is a guess
  if (state.is_ampere != 0) {
    state.mig_change_pending = on != (state.mig_on != 0);
  } else {
    state.mig_on = on;
  }
  return Status::kOk;
}

// A reset ends all instances. An Ampere GPU then takes its new mode, and a later one forgets it.
void ResetMig(int gpu) {
  for (uint32_t id = 0; id < kGpuInstanceIds; ++id) {
    for (uint32_t compute = 0; compute < kComputeInstanceIds; ++compute) {
      DestroyComputeInstance(gpu, id, compute);
    }
    DestroyGpuInstance(gpu, id);
  }
  Gpu& state = GpuAt(gpu);
  state.mig_on = state.is_ampere != 0 && state.mig_on != state.mig_change_pending;
  state.mig_change_pending = 0;
}

}  // namespace standin
