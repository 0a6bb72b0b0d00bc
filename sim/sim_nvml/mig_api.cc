// NVML's functions for MIG.
#include <algorithm>
#include <iterator>

#include "sim_nvml/abi.h"
#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

// A compute instance as large as its GPU instance also gets the remainder of the division.
unsigned Multiprocessors(const MigProfile& profile, unsigned slices) {
  return slices == profile.slices ? profile.multiprocessors
                                  : profile.multiprocessors / profile.slices * slices;
}

}  // namespace

Return FollowInstanceIds(Target& target) {
  if (target.mig == nullptr) return kSuccess;
  const auto now = std::ranges::find_if(target.gpu.mig, [&](const MigDevice& each) {
    return each.used && each.gpu_instance == target.mig->gpu_instance &&
           each.compute_instance == target.mig->compute_instance;
  });
  if (now == target.gpu.mig.end()) return kNoPermission;
  target.mig = &*now;
  return kSuccess;
}

void LookUpInstances(Target& target) {
  Library::Get().ShowLayout(target.index, target.gpu.mig);
  (void)Library::Get().GetView(&target.view);
}

NVML_API int nvmlDeviceGetMigMode(Handle device, unsigned* current, unsigned* pending) {
  NVML_BEGIN_ON(device, kGpu);
  if (!target.gpu.has_mig()) return kNotSupported;
  Set(current, target.gpu.mig_mode);
  return Set(pending, target.gpu.mig_pending);
}
NVML_API int nvmlDeviceGetMaxMigDeviceCount(Handle device, unsigned* count) {
  NVML_BEGIN_ON(device, kGpu);
  return Set(count, target.gpu.mig_mode ? ModelOf(target.gpu).max_devices : 0);
}
NVML_API int nvmlDeviceGetMigDeviceHandleByIndex(Handle device, unsigned index, Handle* mig) {
  NVML_BEGIN_ON(device, kGpu);
  if (!target.gpu.has_mig()) return kNotSupported;
  if (index >= ModelOf(target.gpu).max_devices) return kInvalidArgument;
  LookUpInstances(target);
  const MigDevice& found = target.layout()[index];
  return found.used ? Set(mig, target.ToMig(kMig, found)) : kNotFound;
}
NVML_API int nvmlDeviceGetDeviceHandleFromMigDeviceHandle(Handle mig, Handle* device) {
  NVML_BEGIN_ON(mig, kMig);
  return Set(device, ToHandle(kGpu, target.index));
}
NVML_API int nvmlDeviceIsMigDeviceHandle(Handle device, unsigned* is_mig) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return Set(is_mig, target.mig != nullptr);
}
NVML_API int nvmlDeviceGetGpuInstanceId(Handle mig, unsigned* id) {
  NVML_BEGIN_ON(mig, kMig);
  return Set(id, target.mig->gpu_instance);
}
NVML_API int nvmlDeviceGetComputeInstanceId(Handle mig, unsigned* id) {
  NVML_BEGIN_ON(mig, kMig);
  return Set(id, target.mig->compute_instance);
}
NVML_API int nvmlDeviceGetAttributes_v2(Handle mig, abi::Attributes* attributes) {
  NVML_BEGIN_ON(mig, kMig);
  if (const Return status = FollowInstanceIds(target)) return status;
  const MigProfile& profile = ProfileOf(target.gpu, *target.mig);
  return Set(attributes,
             abi::Attributes{.multiprocessors = Multiprocessors(profile, target.mig->slices),
                             .copy_engines = profile.copy_engines,
                             .decoders = profile.decoders,
                             .encoders = profile.encoders,
                             .jpeg_engines = profile.jpeg_engines,
                             .ofa_engines = profile.ofa_engines,
                             .gpu_instance_slices = profile.slices,
                             .compute_instance_slices = target.mig->slices,
                             .memory_mib = profile.memory_mib});
}

NVML_API int nvmlDeviceGetGpuInstanceProfileInfo(Handle device, unsigned number,
                                                 abi::GpuInstanceProfileInfo* info) {
  NVML_BEGIN_ON(device, kGpu);
  if (!ListsMigProfiles(target.gpu)) return kNotSupported;
  const auto profiles = ModelOf(target.gpu).profiles;
  const auto profile = std::ranges::find(profiles, number, &MigProfile::number);
  if (profile == profiles.end()) return kNotSupported;
  return Set(info, abi::GpuInstanceProfileInfo{.id = profile->id,
                                               .is_p2p_supported = 0,
                                               .slice_count = profile->slices,
                                               .instance_count = profile->instances,
                                               .multiprocessors = profile->multiprocessors,
                                               .copy_engines = profile->copy_engines,
                                               .decoders = profile->decoders,
                                               .encoders = profile->encoders,
                                               .jpeg_engines = profile->jpeg_engines,
                                               .ofa_engines = profile->ofa_engines,
                                               .memory_mib = profile->memory_mib});
}
NVML_API int nvmlDeviceGetGpuInstanceById(Handle device, unsigned id, Handle* instance) {
  NVML_BEGIN_ON(device, kGpu);
  if (!target.gpu.mig_monitor) return kNoPermission;
  LookUpInstances(target);
  for (const MigDevice& mig : target.layout()) {
    if (mig.exists() && mig.gpu_instance == id)
      return Set(instance, target.ToMig(kGpuInstance, mig));
  }
  return kNotFound;
}
NVML_API int nvmlGpuInstanceGetInfo(Handle instance, abi::GpuInstanceInfo* info) {
  NVML_BEGIN_ON(instance, kGpuInstance);
  const MigProfile& profile = ProfileOf(target.gpu, *target.mig);
  return Set(info,
             abi::GpuInstanceInfo{.device = static_cast<abi::Device>(ToHandle(kGpu, target.index)),
                                  .id = target.mig->gpu_instance,
                                  .profile_id = profile.id,
                                  .placement_start = target.mig->memory_start,
                                  .placement_size = profile.memory_slices});
}
NVML_API int nvmlGpuInstanceGetComputeInstanceProfileInfo(Handle instance, unsigned number,
                                                          unsigned /*engine*/,
                                                          abi::ComputeInstanceProfileInfo* info) {
  NVML_BEGIN_ON(instance, kGpuInstance);
  const MigProfile& profile = ProfileOf(target.gpu, *target.mig);
  const unsigned slices = number < std::size(kComputeSlices) ? kComputeSlices[number] : 0;
  target.view->memory->KeepFirst(FunctionId(__func__), target.index, kSuccess);
  if (slices == 0 || slices > profile.slices) return kNotSupported;
  return Set(info,
             abi::ComputeInstanceProfileInfo{.id = number,
                                             .slices = slices,
                                             .instances = profile.slices / slices,
                                             .multiprocessors = Multiprocessors(profile, slices),
                                             .copy_engines = profile.copy_engines,
                                             .decoders = profile.decoders,
                                             .encoders = profile.encoders,
                                             .jpeg_engines = profile.jpeg_engines,
                                             .ofa_engines = profile.ofa_engines});
}
NVML_API int nvmlGpuInstanceGetComputeInstanceById(Handle instance, unsigned id, Handle* compute) {
  NVML_BEGIN_ON(instance, kGpuInstance);
  for (const MigDevice& mig : target.layout()) {
    if (mig.used && mig.gpu_instance == target.mig->gpu_instance && mig.compute_instance == id) {
      return Set(compute, target.ToMig(kComputeInstance, mig));
    }
  }
  return kNotFound;
}
NVML_API int nvmlComputeInstanceGetInfo_v2(Handle compute, ComputeInstanceInfo* info) {
  NVML_BEGIN_ON(compute, kComputeInstance);
  const auto number = std::ranges::find(kComputeSlices, target.mig->slices) - kComputeSlices;
  return Set(info, ComputeInstanceInfo{.device = ToHandle(kGpu, target.index),
                                       .gpu_instance = target.ToMig(kGpuInstance, *target.mig),
                                       .id = target.mig->compute_instance,
                                       .profile_id = static_cast<unsigned>(number),
                                       .start = target.mig->slice_start,
                                       .size = target.mig->slices});
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
