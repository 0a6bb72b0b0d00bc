// NVML's functions for the use of a GPU, and for what slows it down.
#include <algorithm>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {

NVML_API int nvmlDeviceGetUtilizationRates(Handle device, abi::Utilization* rates) {
  NVML_BEGIN_ON(device, kGpu);
  const Gpu::Number load = target.gpu.SampledLoadAt(WallClockUs());
  if (target.gpu.mig_mode || load < 0) return kNotSupported;
  return Set(rates, abi::Utilization{.gpu = static_cast<unsigned>(load),
                                     .memory = static_cast<unsigned>(target.gpu.memory_load)});
}
NVML_API int nvmlDeviceGetSamples(Handle device, int kind, std::uint64_t since_us, int* type,
                                  unsigned* count, abi::Sample* samples) {
  NVML_BEGIN_ON(device, kGpu);
  constexpr unsigned kKept = 71;  // by an H200
  const Gpu& gpu = target.gpu;
  if (type == nullptr || count == nullptr || (samples != nullptr && *count == 0))
    return kInvalidArgument;
  if (kind != abi::kLoadSamples || gpu.mig_mode || gpu.load < 0) return kNotSupported;
  *type = abi::kValueUnsignedInt;
  if (samples == nullptr) return Set(count, kKept);
  const std::uint64_t period = gpu.sample_length_us(), now = WallClockUs();
  unsigned found = 0;
  for (std::uint64_t at = (now / period - (kKept - 1)) * period; at <= now && found < *count;
       at += period) {
    const Gpu::Number load = gpu.LoadOfSample(at);
    if (at <= since_us || load < 0) continue;
    samples[found].timestamp_us = at;
    samples[found++].value = static_cast<unsigned>(load);
  }
  return found == 0 ? kNotFound : Set(count, found);
}
NVML_API int nvmlDeviceGetMemoryInfo_v2(Handle device, abi::MemoryV2* memory) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  if (memory == nullptr) return kInvalidArgument;
  if (memory->version != abi::kMemoryV2) return kArgumentVersionMismatch;
  if (const Return status = FollowInstanceIds(target)) return status;
  if (target.mig != nullptr) {
    const abi::Memory own = MemoryOfInstance(target);
    return Set(
        memory,
        abi::MemoryV2{
            .version = abi::kMemoryV2, .total = own.total, .free = own.free, .used = own.used});
  }
  if (target.gpu.mig_mode && !target.gpu.mig_monitor) return kNoPermission;
  if (target.gpu.memory_used_mib < 0 || target.gpu.memory_mib == 0) return kNotSupported;
  memory->total = target.gpu.memory_mib << 20U;
  memory->reserved = target.gpu.reserved_bytes();
  memory->used = target.gpu.used_bytes();
  memory->free = memory->total - memory->reserved - memory->used;
  return kSuccess;
}
NVML_API int nvmlDeviceGetPowerUsage(Handle device, unsigned* milliwatts) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.power < 0 ? kNotSupported : Set(milliwatts, target.gpu.power * 1000);
}
NVML_API int nvmlDeviceGetTotalEnergyConsumption(Handle device, std::uint64_t* millijoules) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.energy < 0 ? kNotSupported : Set(millijoules, target.gpu.energy);
}
NVML_API int nvmlDeviceGetNumGpuCores(Handle device, unsigned* cores) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.mig_mode || target.gpu.cores < 0 ? kNotSupported : Set(cores, target.gpu.cores);
}
NVML_API int nvmlDeviceGetClockInfo(Handle device, int type, unsigned* mhz) {
  NVML_BEGIN_ON(device, kGpu);
  const Gpu& gpu = target.gpu;
  const auto sm_clock = gpu.has_idle_clock() ? gpu.idle_sm_clock : gpu.sm_clock;
  const auto clock = type == abi::kMemoryClock ? gpu.memory_clock : sm_clock;
  return clock < 0 ? kNotSupported : Set(mhz, clock);
}
NVML_API int nvmlDeviceGetMaxClockInfo(Handle device, int type, unsigned* mhz) {
  NVML_BEGIN_ON(device, kGpu);
  const auto clock =
      type == abi::kMemoryClock ? target.gpu.max_memory_clock : target.gpu.max_sm_clock;
  return clock < 0 ? kNotSupported : Set(mhz, clock);
}
NVML_API int nvmlDeviceGetFanSpeed(Handle device, unsigned* percent) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.fan < 0 ? kNotSupported : Set(percent, target.gpu.fan);
}
NVML_API int nvmlDeviceGetPowerManagementLimit(Handle device, unsigned* milliwatts) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.power_limit < 0 ? kNotSupported
                                    : Set(milliwatts, target.gpu.power_limit * 1000);
}
NVML_API int nvmlDeviceGetPowerManagementLimitConstraints(Handle device, unsigned* lowest,
                                                          unsigned* highest) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.max_power_limit < 0) return kNotSupported;
  const Gpu::Number most = target.gpu.max_power_limit * 1000;
  Set(lowest, target.gpu.min_power_limit < 0 ? most / 4 : target.gpu.min_power_limit * 1000);
  return Set(highest, most);
}
NVML_API int nvmlDeviceGetPowerManagementDefaultLimit(Handle device, unsigned* milliwatts) {
  NVML_BEGIN_ON(device, kGpu);
  const Gpu::Number watts = target.gpu.max_power_limit;
  return watts < 0 ? kNotSupported : Set(milliwatts, watts * 1000);
}
NVML_API int nvmlDeviceGetEnforcedPowerLimit(Handle device, unsigned* milliwatts) {
  NVML_BEGIN_ON(device, kGpu);
  Gpu::Number watts = target.gpu.power_limit;
  if (target.gpu.bmc_power_limit >= 0) watts = std::min(watts, target.gpu.bmc_power_limit);
  return watts < 0 ? kNotSupported : Set(milliwatts, watts * 1000);
}
NVML_API int nvmlDeviceGetEncoderUtilization(Handle device, unsigned* load, unsigned* period_us) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.mig_mode || target.gpu.encoder_load < 0) return kNotSupported;
  Set(period_us, 100'000);
  return Set(load, target.gpu.encoder_load);
}
NVML_API int nvmlDeviceGetDecoderUtilization(Handle device, unsigned* load, unsigned* period_us) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.mig_mode || target.gpu.decoder_load < 0) return kNotSupported;
  Set(period_us, 100'000);
  return Set(load, target.gpu.decoder_load);
}
NVML_API int nvmlDeviceGetCurrentClocksEventReasons(Handle device, std::uint64_t* reasons) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.clock_reasons == 0 && target.gpu.has_idle_clock()) {
    return Set(reasons, abi::kClocksIdle);
  }
  return target.gpu.clock_reasons < 0 ? kNotSupported : Set(reasons, target.gpu.clock_reasons);
}
NVML_API int nvmlDeviceGetPcieReplayCounter(Handle device, unsigned* count) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.pcie_replay_rate < 0) return kNotSupported;
  return Set(count, MonotonicNs() / 1'000'000 * target.gpu.pcie_replay_rate / 60'000);
}
NVML_API int nvmlDeviceGetUnrepairableMemoryFlag_v1(Handle device,
                                                    abi::UnrepairableMemory* memory) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.unrepairable < 0) return kNotSupported;
  return Set(memory, abi::UnrepairableMemory{static_cast<unsigned>(target.gpu.unrepairable)});
}
NVML_API int nvmlDeviceGetSramEccErrorStatus(Handle device, abi::SramErrors* errors) {
  NVML_BEGIN_ON(device, kGpu);
  if (errors == nullptr) return kInvalidArgument;
  if (errors->version != abi::kSramErrorsV1) return kArgumentVersionMismatch;
  if (target.gpu.architecture < kAmpere || target.gpu.sram_threshold < 0) return kNotSupported;
  return Set(errors, abi::SramErrors{
                         .version = abi::kSramErrorsV1,
                         .threshold_exceeded = static_cast<unsigned>(target.gpu.sram_threshold)});
}
NVML_API int nvmlDeviceGetDisplayActive(Handle device, int* active) {
  NVML_BEGIN_ON(device, kGpu);
  return target.gpu.display < 0 ? kNotSupported : Set(active, target.gpu.display);
}
NVML_API int nvmlDeviceGetVirtualizationMode(Handle device, int* mode) {
  NVML_BEGIN_ON(device, kGpu);
  return Set(mode, target.gpu.vgpu_license >= 0 ? abi::kVgpuGuest : target.gpu.passed_through);
}
NVML_API int nvmlDeviceGetGridLicensableFeatures_v4(Handle device, abi::LicensedFeatures* all) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.vgpu_license < 0) return Set(all, abi::LicensedFeatures{});
  const abi::LicensedFeature workstation{.code = 2,
                                         .licensed = static_cast<unsigned>(target.gpu.vgpu_license),
                                         .product = "NVIDIA RTX Virtual Workstation",
                                         .enabled = 1};
  return Set(all, abi::LicensedFeatures{.supported = 1, .count = 1, .features = {workstation}});
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
