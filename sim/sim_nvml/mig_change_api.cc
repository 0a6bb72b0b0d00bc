// NVML's functions that change MIG, and the lists that a client needs for that.
#include <algorithm>
#include <filesystem>
#include <fstream>
#include <set>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

const MigProfile* ProfileWithId(const Gpu& gpu, unsigned id) {
  if (!ListsMigProfiles(gpu)) return nullptr;
  const auto profiles = ModelOf(gpu).profiles;
  const auto found = std::ranges::find(profiles, id, &MigProfile::id);
  return found == profiles.end() ? nullptr : &*found;
}

// One entry for each GPU instance.
std::vector<const MigDevice*> GpuInstancesOf(const MigLayout& layout) {
  std::vector<const MigDevice*> instances;
  std::set<unsigned> ids;
  for (const MigDevice& each : layout) {
    if (each.exists() && ids.insert(each.gpu_instance).second) instances.push_back(&each);
  }
  return instances;
}

bool HasRoom(const Gpu& gpu, const MigProfile& profile, unsigned start) {
  unsigned same = 1;
  unsigned slices = profile.slices;
  unsigned ofa_engines = profile.ofa_engines;
  for (const MigDevice* instance : GpuInstancesOf(gpu.mig)) {
    const MigProfile& other = ProfileOf(gpu, *instance);
    if (start < instance->memory_start + other.memory_slices &&
        instance->memory_start < start + profile.memory_slices) {
      return false;
    }
    if (&other == &profile) ++same;
    slices += other.slices;
    ofa_engines += other.ofa_engines;
  }
  return same <= profile.instances && slices <= ModelOf(gpu).max_devices && ofa_engines <= 1;
}

// The kernel shows the instances in /proc. It makes no device nodes for them.
void ShowInProc(const std::filesystem::path& root, unsigned slot, const MigLayout& layout) {
  const auto directory = root / ("proc/driver/nvidia/capabilities/gpu" + std::to_string(slot));
  std::error_code ignored;  // the root may be read-only
  std::filesystem::remove_all(directory, ignored);
  const auto add = [&](const std::filesystem::path& path, unsigned minor) {
    std::filesystem::create_directories(path, ignored);
    std::ofstream(path / "access") << "DeviceFileMinor: " << minor << "\n";
  };
  for (const MigDevice& each : layout) {
    if (!each.exists()) continue;
    const auto instance = directory / ("mig/gi" + std::to_string(each.gpu_instance));
    const unsigned minor = InstanceMinor(slot, each.gpu_instance);
    add(instance, minor);
    if (!each.used) continue;
    add(instance / ("ci" + std::to_string(each.compute_instance)),
        minor + 1 + each.compute_instance);
  }
}

// Runs `change(gpu)` on the machine.
Return ChangeMig(const Target& target, const auto& change) {
  if (!target.gpu.mig_monitor) return kNoPermission;
  const std::shared_ptr<StateFile> state = Library::Get().state();
  Return status = kNoPermission;
  MigLayout layout;
  (void)state->Write([&](Machine& machine) {
    Gpu& gpu = machine.gpus[target.slot];
    status = change(gpu);
    if (status != kSuccess) return;
    gpu.mig_by_client = true;
    gpu.fabric_suspended = gpu.fabric_suspended && gpu.has_instances();
    layout = gpu.mig;
    machine.Send({.type = 0x100, .slot = target.slot});  // nvmlEventMigConfigChange
  });
  if (status != kSuccess) return status;
  Library::Get().ShowLayout(target.index, layout);
  ShowInProc(state->root(), target.slot, layout);
  return kSuccess;
}

// The entries of the target's GPU instance, as they are now.
std::vector<MigDevice*> EntriesOf(const Target& target, Gpu& gpu) {
  std::vector<MigDevice*> entries;
  for (MigDevice& each : gpu.mig) {
    if (each.exists() && each.gpu_instance == target.mig->gpu_instance) entries.push_back(&each);
  }
  return entries;
}

// There is always one: each entry takes a compute slice.
MigDevice& FreeEntry(Gpu& gpu) { return *std::ranges::find(gpu.mig, false, &MigDevice::exists); }

const MigDevice& AddGpuInstance(Gpu& gpu, const MigProfile& profile, unsigned start) {
  const MigModel model = ModelOf(gpu);
  MigDevice& entry = FreeEntry(gpu);
  entry = {.bare = true,
           .profile = static_cast<unsigned>(&profile - model.profiles.data()),
           .gpu_instance = InstanceId(model, profile, start),
           .memory_start = start};
  return entry;
}

}  // namespace

NVML_API int nvmlDeviceSetMigMode(Handle device, unsigned mode, int* activation) {
  NVML_BEGIN_ON(device, kGpu);
  if (!target.gpu.has_mig()) return kNotSupported;
  if (mode > 1 || activation == nullptr) return kInvalidArgument;
  const auto clients = Library::Get().state()->Sessions();
  const bool alone = clients.size() == 1 && clients[0]->event_sets == 0;
  return ChangeMig(target, [&](Gpu& gpu) {
    if (mode == 0 && !GpuInstancesOf(gpu.mig).empty()) return kInUse;
    gpu.mig_pending = mode == 1;
    // Ampere resets the GPU for this.
    if (gpu.mig_pending != gpu.mig_mode && gpu.architecture == kAmpere) {
      if (gpu.passed_through != 0) return Set(activation, kResetRequired);
      // nvidia-persistenced has the GPU open: NVIDIA/gpu-operator#118.
      const bool persisted = gpu.persistence_mode > 0 && gpu.persistenced_socket == 0;
      if (!alone || persisted) return Set(activation, kInUse);
    }
    gpu.mig_mode = gpu.mig_pending;
    return Set(activation, kSuccess);
  });
}

NVML_API int nvmlDeviceGetGpuInstancePossiblePlacements_v2(Handle device, unsigned id,
                                                           abi::Placement* placements,
                                                           unsigned* count) {
  NVML_BEGIN_ON(device, kGpu);
  if (!target.gpu.mig_monitor) return kNoPermission;
  const MigProfile* profile = ProfileWithId(target.gpu, id);
  if (profile == nullptr) return kNotSupported;
  const std::vector<unsigned> starts = PossibleStarts(ModelOf(target.gpu), *profile);
  for (std::size_t i = 0; placements != nullptr && i < starts.size(); ++i) {
    placements[i] = {starts[i], profile->memory_slices};
  }
  return Set(count, starts.size());
}

NVML_API int nvmlDeviceGetGpuInstances(Handle device, unsigned id, Handle* instances,
                                       unsigned* count) {
  NVML_BEGIN_ON(device, kGpu);
  if (!target.gpu.mig_mode) return kNotSupported;
  if (!target.gpu.mig_monitor) return kNoPermission;
  if (instances == nullptr || ProfileWithId(target.gpu, id) == nullptr) return kInvalidArgument;
  LookUpInstances(target);
  unsigned found = 0;
  for (const MigDevice* each : GpuInstancesOf(target.layout())) {
    if (ProfileOf(target.gpu, *each).id != id) continue;
    instances[found++] = target.ToMig(kGpuInstance, *each);
  }
  return Set(count, found);
}

NVML_API int nvmlGpuInstanceGetComputeInstances(Handle instance, unsigned id, Handle* computes,
                                                unsigned* count) {
  NVML_BEGIN_ON(instance, kGpuInstance);
  if (computes == nullptr || id >= std::size(kComputeSlices)) return kInvalidArgument;
  unsigned found = 0;
  for (const MigDevice& each : target.layout()) {
    if (each.used && each.gpu_instance == target.mig->gpu_instance &&
        each.slices == kComputeSlices[id]) {
      computes[found++] = target.ToMig(kComputeInstance, each);
    }
  }
  return Set(count, found);
}

NVML_API int nvmlDeviceCreateGpuInstanceWithPlacement(Handle device, unsigned id,
                                                      const abi::Placement* placement,
                                                      Handle* instance) {
  NVML_BEGIN_ON(device, kGpu);
  return ChangeMig(target, [&](Gpu& gpu) {
    if (!gpu.mig_mode) return kNotSupported;
    const MigModel model = ModelOf(gpu);
    const MigProfile* profile = ProfileWithId(gpu, id);
    if (profile == nullptr || placement == nullptr || instance == nullptr ||
        placement->size != profile->memory_slices ||
        std::ranges::count(PossibleStarts(model, *profile), placement->start) == 0) {
      return kInvalidArgument;
    }
    if (!HasRoom(gpu, *profile, placement->start)) return kInsufficientResources;
    return Set(instance,
               target.ToMig(kGpuInstance, AddGpuInstance(gpu, *profile, placement->start)));
  });
}

// NVML does not say which place it takes. The last memory slice has no compute slice, so a profile
// with more memory than compute leaves the most room if it goes there.
NVML_API int nvmlDeviceCreateGpuInstance(Handle device, unsigned id, Handle* instance) {
  NVML_BEGIN_ON(device, kGpu);
  return ChangeMig(target, [&](Gpu& gpu) {
    if (!gpu.mig_mode) return kNotSupported;
    const MigProfile* profile = ProfileWithId(gpu, id);
    if (profile == nullptr || instance == nullptr) return kInvalidArgument;
    std::vector<unsigned> starts = PossibleStarts(ModelOf(gpu), *profile);
    if (profile->memory_slices > profile->slices * ModelOf(gpu).unit())
      std::ranges::reverse(starts);
    for (const unsigned start : starts) {
      if (!HasRoom(gpu, *profile, start)) continue;
      return Set(instance, target.ToMig(kGpuInstance, AddGpuInstance(gpu, *profile, start)));
    }
    return kInsufficientResources;
  });
}

NVML_API int nvmlGpuInstanceCreateComputeInstance(Handle instance, unsigned id, Handle* compute) {
  NVML_BEGIN_ON(instance, kGpuInstance);
  if (compute == nullptr || id >= std::size(kComputeSlices)) return kInvalidArgument;
  // The real library knows only the profiles that this session has queried.
  constexpr unsigned kQuery = FunctionId("nvmlGpuInstanceGetComputeInstanceProfileInfo");
  if (!target.view->memory->Find(kQuery, target.index)) return kInvalidArgument;
  return ChangeMig(target, [&](Gpu& gpu) {
    const std::vector<MigDevice*> entries = EntriesOf(target, gpu);
    if (entries.empty()) return kInvalidArgument;
    MigDevice made{.used = true,
                   .profile = entries[0]->profile,
                   .gpu_instance = entries[0]->gpu_instance,
                   .memory_start = entries[0]->memory_start,
                   .slices = kComputeSlices[id]};
    for (const MigDevice* other : entries) {
      if (!other->used) continue;
      made.compute_instance = std::max(made.compute_instance, other->compute_instance + 1);
      made.slice_start = std::max(made.slice_start, other->slice_start + other->slices);
    }
    if (made.slice_start + made.slices > ProfileOf(gpu, made).slices) return kInsufficientResources;
    // The same device in the same place gets the same UUID again.
    std::string name = gpu.uuid;
    for (const unsigned part : {made.profile, made.memory_start, made.slice_start, made.slices}) {
      name.append(":").append(std::to_string(part));
    }
    SetText(made.uuid, "MIG-" + UuidOf(name));
    MigDevice& entry = entries[0]->bare ? *entries[0] : FreeEntry(gpu);
    entry = made;
    return Set(compute, ToHandle(kComputeInstance, target.index,
                                 static_cast<std::size_t>(&entry - gpu.mig.data())));
  });
}

NVML_API int nvmlComputeInstanceDestroy(Handle compute) {
  NVML_BEGIN_ON(compute, kComputeInstance);
  return ChangeMig(target, [&](Gpu& gpu) {
    const std::vector<MigDevice*> entries = EntriesOf(target, gpu);
    for (MigDevice* entry : entries) {
      if (!entry->used || entry->compute_instance != target.mig->compute_instance) continue;
      entry->used = false;
      entry->bare = entries.size() == 1;
      return kSuccess;
    }
    return kInvalidArgument;
  });
}

NVML_API int nvmlGpuInstanceDestroy(Handle instance) {
  NVML_BEGIN_ON(instance, kGpuInstance);
  return ChangeMig(target, [&](Gpu& gpu) {
    const std::vector<MigDevice*> entries = EntriesOf(target, gpu);
    if (entries.empty()) return kInvalidArgument;
    // Each client that has the instance open counts: kmigmgrIsGPUInstanceReadyToBeDestroyed.
    if (entries[0]->used || gpu.instances_open != 0) return kInUse;
    *entries[0] = {};
    return kSuccess;
  });
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
