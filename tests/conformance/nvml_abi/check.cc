// Compares what we believe about NVML's binary interface with NVIDIA's own header. It only has to
// compile: run.sh does that, and writes functions.inc from the functions that src/gpu/nvml loads.
#define NVML_NO_UNVERSIONED_FUNC_DEFS
#include "nvml.h"

#include <cstddef>
#include <type_traits>

#include "nvml/abi.h"
#include "nvml/driver.h"
#include "nvml/library.h"
#include "sim_nvml/abi.h"
#include "sim_state/functions.h"

namespace ndp {
namespace {

namespace abi = nvml::abi;

// Structs. `Header<S>` has the header's name for our struct S, and compares their fields.
template <typename S>
struct Header;

template <typename O, typename T>
struct Pair {
  using Ours = O;
  using Theirs = T;
  static_assert(sizeof(Ours) == sizeof(Theirs));
};

#define FIELD(ours, theirs)                                         \
  static_assert(offsetof(Ours, ours) == offsetof(Theirs, theirs) && \
                    sizeof(Ours::ours) == sizeof(Theirs::theirs),   \
                #ours " does not lie where " #theirs " does")

template <>
struct Header<abi::PciInfo> : Pair<abi::PciInfo, nvmlPciInfo_t> {
  FIELD(bus_id_legacy, busIdLegacy);
  FIELD(domain, domain);
  FIELD(bus, bus);
  FIELD(device, device);
  FIELD(pci_device_id, pciDeviceId);
  FIELD(pci_subsystem_id, pciSubSystemId);
  FIELD(bus_id, busId);
};

template <>
struct Header<abi::Memory> : Pair<abi::Memory, nvmlMemory_t> {
  FIELD(total, total);
  FIELD(free, free);
  FIELD(used, used);
};

template <>
struct Header<sim::CgroupMemoryLimits> : Pair<sim::CgroupMemoryLimits, nvmlSetMemoryLimits_v1_t> {
  FIELD(cgroup, nameSpace);
  FIELD(soft, softLimit);
  FIELD(hard, hardLimit);
};

template <>
struct Header<abi::MemoryV2> : Pair<abi::MemoryV2, nvmlMemory_v2_t> {
  FIELD(version, version);
  FIELD(total, total);
  FIELD(reserved, reserved);
  FIELD(free, free);
  FIELD(used, used);
};

template <>
struct Header<abi::UnrepairableMemory>
    : Pair<abi::UnrepairableMemory, nvmlUnrepairableMemoryStatus_v1_t> {
  FIELD(flag, bUnrepairableMemory);
};

template <>
struct Header<abi::SramErrors> : Pair<abi::SramErrors, nvmlEccSramErrorStatus_v1_t> {
  FIELD(version, version);
  FIELD(threshold_exceeded, bThresholdExceeded);
};

template <>
struct Header<abi::ConfidentialSettings>
    : Pair<abi::ConfidentialSettings, nvmlSystemConfComputeSettings_v1_t> {
  FIELD(version, version);
  FIELD(environment, environment);
  FIELD(feature, ccFeature);
  FIELD(dev_tools, devToolsMode);
  FIELD(multi_gpu_mode, multiGpuMode);
};

template <>
struct Header<abi::LicensedFeature> : Pair<abi::LicensedFeature, nvmlGridLicensableFeature_t> {
  FIELD(code, featureCode);
  FIELD(licensed, featureState);
  FIELD(info, licenseInfo);
  FIELD(product, productName);
  FIELD(enabled, featureEnabled);
  FIELD(expiry, licenseExpiry);
};

template <>
struct Header<abi::LicensedFeatures> : Pair<abi::LicensedFeatures, nvmlGridLicensableFeatures_t> {
  FIELD(supported, isGridLicenseSupported);
  FIELD(count, licensableFeaturesCount);
  FIELD(features, gridLicensableFeatures);
};

template <>
struct Header<abi::Utilization> : Pair<abi::Utilization, nvmlUtilization_t> {
  FIELD(gpu, gpu);
  FIELD(memory, memory);
};

template <>
struct Header<abi::Sample> : Pair<abi::Sample, nvmlSample_t> {
  FIELD(timestamp_us, timeStamp);
  FIELD(value, sampleValue.uiVal);
};

template <>
struct Header<abi::GpmSupport> : Pair<abi::GpmSupport, nvmlGpmSupport_t> {
  FIELD(version, version);
  FIELD(supported, isSupportedDevice);
};

template <>
struct Header<abi::GpmMetric> : Pair<abi::GpmMetric, nvmlGpmMetric_t> {
  FIELD(id, metricId);
  FIELD(nvml_return, nvmlReturn);
  FIELD(value, value);
  FIELD(names, metricInfo);
};

// The length of its array depends on the header's version.
template <>
struct Header<abi::GpmMetrics> {
  using Ours = abi::GpmMetrics;
  using Theirs = nvmlGpmMetricsGet_t;
  static_assert(sizeof(Ours) >= sizeof(Theirs));
  static_assert(offsetof(Ours, metrics) == offsetof(Theirs, metrics));
  FIELD(version, version);
  FIELD(count, numMetrics);
  FIELD(first, sample1);
  FIELD(second, sample2);
};

template <>
struct Header<abi::ProcessInfo> : Pair<abi::ProcessInfo, nvmlProcessInfo_t> {
  FIELD(pid, pid);
  FIELD(used_bytes, usedGpuMemory);
  FIELD(gpu_instance_id, gpuInstanceId);
  FIELD(compute_instance_id, computeInstanceId);
};

template <>
struct Header<abi::ProcessUtilization>
    : Pair<abi::ProcessUtilization, nvmlProcessUtilizationSample_t> {
  FIELD(pid, pid);
  FIELD(timestamp_us, timeStamp);
  FIELD(sm, smUtil);
  FIELD(memory, memUtil);
  FIELD(encoder, encUtil);
  FIELD(decoder, decUtil);
};

template <>
struct Header<abi::EventData> : Pair<abi::EventData, nvmlEventData_t> {
  FIELD(device, device);
  FIELD(event_type, eventType);
  FIELD(event_data, eventData);
  FIELD(gpu_instance_id, gpuInstanceId);
  FIELD(compute_instance_id, computeInstanceId);
};

template <>
struct Header<abi::Attributes> : Pair<abi::Attributes, nvmlDeviceAttributes_t> {
  FIELD(multiprocessors, multiprocessorCount);
  FIELD(copy_engines, sharedCopyEngineCount);
  FIELD(decoders, sharedDecoderCount);
  FIELD(encoders, sharedEncoderCount);
  FIELD(jpeg_engines, sharedJpegCount);
  FIELD(ofa_engines, sharedOfaCount);
  FIELD(gpu_instance_slices, gpuInstanceSliceCount);
  FIELD(compute_instance_slices, computeInstanceSliceCount);
  FIELD(memory_mib, memorySizeMB);
};

template <>
struct Header<abi::GpuInstanceProfileInfo>
    : Pair<abi::GpuInstanceProfileInfo, nvmlGpuInstanceProfileInfo_t> {
  FIELD(id, id);
  FIELD(is_p2p_supported, isP2pSupported);
  FIELD(slice_count, sliceCount);
  FIELD(instance_count, instanceCount);
  FIELD(multiprocessors, multiprocessorCount);
  FIELD(copy_engines, copyEngineCount);
  FIELD(decoders, decoderCount);
  FIELD(encoders, encoderCount);
  FIELD(jpeg_engines, jpegCount);
  FIELD(ofa_engines, ofaCount);
  FIELD(memory_mib, memorySizeMB);
};

template <>
struct Header<abi::GpuInstanceInfo> : Pair<abi::GpuInstanceInfo, nvmlGpuInstanceInfo_t> {
  FIELD(device, device);
  FIELD(id, id);
  FIELD(profile_id, profileId);
  FIELD(placement_start, placement.start);
  FIELD(placement_size, placement.size);
};

template <>
struct Header<abi::FabricInfo> : Pair<abi::FabricInfo, nvmlGpuFabricInfo_t> {
  FIELD(cluster_uuid, clusterUuid);
  FIELD(status, status);
  FIELD(clique, cliqueId);
  FIELD(state, state);
};

template <>
struct Header<abi::FabricInfoV2> : Pair<abi::FabricInfoV2, nvmlGpuFabricInfo_v2_t> {
  FIELD(version, version);
  FIELD(cluster_uuid, clusterUuid);
  FIELD(status, status);
  FIELD(clique, cliqueId);
  FIELD(state, state);
  FIELD(health_mask, healthMask);
};

template <>
struct Header<abi::FieldValue> : Pair<abi::FieldValue, nvmlFieldValue_t> {
  FIELD(field_id, fieldId);
  FIELD(scope_id, scopeId);
  FIELD(timestamp, timestamp);
  FIELD(latency_usec, latencyUsec);
  FIELD(value_type, valueType);
  FIELD(nvml_return, nvmlReturn);
  FIELD(value, value);
  FIELD(value.d, value.dVal);
  FIELD(value.u, value.uiVal);
  FIELD(value.ul, value.ulVal);
  FIELD(value.sl, value.sllVal);
  FIELD(value.i, value.siVal);
  FIELD(value.us, value.usVal);
};

template <>
struct Header<abi::AddressingMode> : Pair<abi::AddressingMode, nvmlDeviceAddressingMode_t> {
  FIELD(version, version);
  FIELD(value, value);
};

template <>
struct Header<abi::Placement> : Pair<abi::Placement, nvmlGpuInstancePlacement_t> {
  FIELD(start, start);
  FIELD(size, size);
};

template <>
struct Header<abi::ComputeInstanceProfileInfo>
    : Pair<abi::ComputeInstanceProfileInfo, nvmlComputeInstanceProfileInfo_t> {
  FIELD(id, id);
  FIELD(slices, sliceCount);
  FIELD(instances, instanceCount);
  FIELD(multiprocessors, multiprocessorCount);
  FIELD(copy_engines, sharedCopyEngineCount);
  FIELD(decoders, sharedDecoderCount);
  FIELD(encoders, sharedEncoderCount);
  FIELD(jpeg_engines, sharedJpegCount);
  FIELD(ofa_engines, sharedOfaCount);
};

// Only the simulated driver needs this.
template <>
struct Header<sim::ComputeInstanceInfo>
    : Pair<sim::ComputeInstanceInfo, nvmlComputeInstanceInfo_t> {
  FIELD(device, device);
  FIELD(gpu_instance, gpuInstance);
  FIELD(id, id);
  FIELD(profile_id, profileId);
  FIELD(start, placement.start);
  FIELD(size, placement.size);
};

// Functions. A number must be as wide as the header's. A struct must be the one that is compared
// above; handles are compared by what they point to, so that none is taken for another.
template <>
struct Header<abi::OpaqueDevice> {
  using Theirs = nvmlDevice_st;
};
template <>
struct Header<abi::OpaqueEventSet> {
  using Theirs = nvmlEventSet_st;
};
template <>
struct Header<abi::OpaqueGpmSample> {
  using Theirs = nvmlGpmSample_st;
};
template <>
struct Header<abi::OpaqueGpuInstance> {
  using Theirs = nvmlGpuInstance_st;
};
template <>
struct Header<abi::OpaqueComputeInstance> {
  using Theirs = nvmlComputeInstance_st;
};

template <typename Ours, typename Theirs>
constexpr bool SameArgument() {
  if constexpr (std::is_pointer_v<Ours> && std::is_pointer_v<Theirs>) {
    return SameArgument<std::remove_cv_t<std::remove_pointer_t<Ours>>,
                        std::remove_cv_t<std::remove_pointer_t<Theirs>>>();
  } else if constexpr (std::is_class_v<Ours>) {
    return std::is_same_v<typename Header<Ours>::Theirs, Theirs>;
  } else if constexpr (std::is_pointer_v<Ours> || std::is_class_v<Theirs>) {
    return false;
  } else {
    return std::is_floating_point_v<Ours> == std::is_floating_point_v<Theirs> &&
           sizeof(Ours) == sizeof(Theirs);
  }
}

// The header shows the newest version of the struct; the call takes the older ones too.
template <>
constexpr bool SameArgument<abi::FabricInfoV2, nvmlGpuFabricInfoV_t>() {
  return true;
}

template <typename Ours, typename Theirs>
constexpr bool kSameFunction = false;
template <typename... Ours, typename... Theirs>
  requires(sizeof...(Ours) == sizeof...(Theirs))
constexpr bool kSameFunction<nvml::Function<Ours...>, nvmlReturn_t(Theirs...)> =
    (SameArgument<Ours, Theirs>() && ...);

#define FUNCTION(ours, theirs)                                                  \
  static_assert(kSameFunction<decltype(nvml::Library::ours), decltype(theirs)>, \
                #ours " has other arguments than " #theirs)
#include "functions.inc"

// Numbers.
constexpr bool Same(auto ours, auto theirs) {
  return static_cast<long long>(ours) == static_cast<long long>(theirs);
}

#define NUMBER(ours, theirs) static_assert(Same(ours, theirs), #ours " is not " #theirs)

NUMBER(abi::kFabricInfoV2, nvmlGpuFabricInfo_v2);
NUMBER(abi::kFabricLowBandwidthShift, NVML_GPU_FABRIC_HEALTH_MASK_SHIFT_DEGRADED_BW);
NUMBER(abi::kFabricRouteRecoveryShift, NVML_GPU_FABRIC_HEALTH_MASK_SHIFT_ROUTE_RECOVERY);
NUMBER(abi::kFabricBadRouteShift, NVML_GPU_FABRIC_HEALTH_MASK_SHIFT_ROUTE_UNHEALTHY);
NUMBER(abi::kFabricTimeoutRecoveryShift, NVML_GPU_FABRIC_HEALTH_MASK_SHIFT_ACCESS_TIMEOUT_RECOVERY);
NUMBER(abi::kFabricConfigurationShift, NVML_GPU_FABRIC_HEALTH_MASK_SHIFT_INCORRECT_CONFIGURATION);
NUMBER(abi::kFabricFlagSet, NVML_GPU_FABRIC_HEALTH_MASK_DEGRADED_BW_TRUE);
NUMBER(abi::kFabricConfigurationGood, NVML_GPU_FABRIC_HEALTH_MASK_INCORRECT_CONFIGURATION_NONE);
NUMBER(abi::kMemoryV2, nvmlMemory_v2);
NUMBER(abi::kSramErrorsV1, nvmlEccSramErrorStatus_v1);
NUMBER(abi::kConfidentialSettingsV1, nvmlSystemConfComputeSettings_v1);
NUMBER(abi::kVgpuGuest, NVML_GPU_VIRTUALIZATION_MODE_VGPU);
NUMBER(abi::kBrandGeForce, NVML_BRAND_GEFORCE);
NUMBER(abi::kBrandTitan, NVML_BRAND_TITAN);
NUMBER(abi::kBrandGeForceRtx, NVML_BRAND_GEFORCE_RTX);
NUMBER(abi::kBrandTitanRtx, NVML_BRAND_TITAN_RTX);
NUMBER(abi::kAddressingAts, NVML_DEVICE_ADDRESSING_MODE_ATS);
NUMBER(abi::kClocksIdle, nvmlClocksEventReasonGpuIdle);
NUMBER(abi::kClocksSetting, nvmlClocksEventReasonApplicationsClocksSetting);
NUMBER(abi::kClocksSoftwareThermal, nvmlClocksEventReasonSwThermalSlowdown);
NUMBER(abi::kSmClock, NVML_CLOCK_SM);
NUMBER(abi::kMemoryClock, NVML_CLOCK_MEM);
NUMBER(abi::kFieldMemoryTemperature, NVML_FI_DEV_MEMORY_TEMP);
NUMBER(abi::kClocksHardwareSlowdown, nvmlClocksThrottleReasonHwSlowdown);
NUMBER(abi::kClocksHardwareThermal, nvmlClocksThrottleReasonHwThermalSlowdown);
NUMBER(abi::kClocksPowerBrake, nvmlClocksThrottleReasonHwPowerBrakeSlowdown);
NUMBER(abi::kAddressingModeV1, nvmlDeviceAddressingMode_v1);
NUMBER(abi::kFieldRecoveryAction, NVML_FI_DEV_GET_GPU_RECOVERY_ACTION);
NUMBER(abi::kValueUnsignedLong, NVML_VALUE_TYPE_UNSIGNED_LONG);
NUMBER(abi::kValueUnsignedLongLong, NVML_VALUE_TYPE_UNSIGNED_LONG_LONG);
NUMBER(abi::kValueSignedLongLong, NVML_VALUE_TYPE_SIGNED_LONG_LONG);
NUMBER(abi::kValueUnsignedShort, NVML_VALUE_TYPE_UNSIGNED_SHORT);
NUMBER(abi::kCorrectedErrors, NVML_MEMORY_ERROR_TYPE_CORRECTED);
NUMBER(abi::kUncorrectedErrors, NVML_MEMORY_ERROR_TYPE_UNCORRECTED);
NUMBER(abi::kVolatileEcc, NVML_VOLATILE_ECC);
NUMBER(abi::kGpuSensor, NVML_TEMPERATURE_GPU);
NUMBER(abi::kShutdownThreshold, NVML_TEMPERATURE_THRESHOLD_SHUTDOWN);
NUMBER(abi::kInitNoGpus, NVML_INIT_FLAG_NO_GPUS);
NUMBER(abi::kSharedEngines, NVML_COMPUTE_INSTANCE_ENGINE_PROFILE_SHARED);
static_assert(abi::kGpuInstanceProfiles >= NVML_GPU_INSTANCE_PROFILE_COUNT);
static_assert(abi::kComputeInstanceProfiles >= NVML_COMPUTE_INSTANCE_PROFILE_COUNT);
NUMBER(abi::kLinkToGpu, NVML_NVLINK_DEVICE_TYPE_GPU);
NUMBER(abi::kLinkToNpu, NVML_NVLINK_DEVICE_TYPE_IBMNPU);
NUMBER(abi::kLinkToSwitch, NVML_NVLINK_DEVICE_TYPE_SWITCH);
NUMBER(abi::kLinkToUnknown, NVML_NVLINK_DEVICE_TYPE_UNKNOWN);

NUMBER(nvml::kSuccess, NVML_SUCCESS);
NUMBER(nvml::kUninitialized, NVML_ERROR_UNINITIALIZED);
NUMBER(nvml::kInvalidArgument, NVML_ERROR_INVALID_ARGUMENT);
NUMBER(nvml::kNotSupported, NVML_ERROR_NOT_SUPPORTED);
NUMBER(nvml::kNoPermission, NVML_ERROR_NO_PERMISSION);
NUMBER(nvml::kNotFound, NVML_ERROR_NOT_FOUND);
NUMBER(nvml::kDriverNotLoaded, NVML_ERROR_DRIVER_NOT_LOADED);
NUMBER(nvml::kTimeout, NVML_ERROR_TIMEOUT);
NUMBER(nvml::kFunctionNotFound, NVML_ERROR_FUNCTION_NOT_FOUND);
NUMBER(nvml::kGpuIsLost, NVML_ERROR_GPU_IS_LOST);
NUMBER(nvml::kResetRequired, NVML_ERROR_RESET_REQUIRED);
NUMBER(nvml::kInUse, NVML_ERROR_IN_USE);
NUMBER(nvml::kInsufficientSize, NVML_ERROR_INSUFFICIENT_SIZE);
NUMBER(nvml::kCorruptedInforom, NVML_ERROR_CORRUPTED_INFOROM);
NUMBER(nvml::kOperatingSystem, NVML_ERROR_OPERATING_SYSTEM);
NUMBER(nvml::kVersionMismatch, NVML_ERROR_LIB_RM_VERSION_MISMATCH);
NUMBER(nvml::kNoData, NVML_ERROR_NO_DATA);
NUMBER(nvml::kVgpuEccNotSupported, NVML_ERROR_VGPU_ECC_NOT_SUPPORTED);
NUMBER(nvml::kArgumentVersionMismatch, NVML_ERROR_ARGUMENT_VERSION_MISMATCH);
NUMBER(nvml::kDeprecated, NVML_ERROR_DEPRECATED);
NUMBER(nvml::kUnknown, NVML_ERROR_UNKNOWN);

NUMBER(abi::kValueNotAvailable, NVML_VALUE_NOT_AVAILABLE);
NUMBER(abi::kFieldPowerViolation, NVML_FI_DEV_PERF_POLICY_POWER);
NUMBER(abi::kFieldThermalViolation, NVML_FI_DEV_PERF_POLICY_THERMAL);
NUMBER(abi::kFieldSyncBoostViolation, NVML_FI_DEV_PERF_POLICY_SYNC_BOOST);
NUMBER(abi::kFieldBoardLimitViolation, NVML_FI_DEV_PERF_POLICY_BOARD_LIMIT);
NUMBER(abi::kFieldLowLoadViolation, NVML_FI_DEV_PERF_POLICY_LOW_UTILIZATION);
NUMBER(abi::kFieldReliabilityViolation, NVML_FI_DEV_PERF_POLICY_RELIABILITY);

NUMBER(abi::kLoadSamples, NVML_GPU_UTILIZATION_SAMPLES);
NUMBER(abi::kValueUnsignedInt, NVML_VALUE_TYPE_UNSIGNED_INT);
NUMBER(abi::kGpmSupportV1, NVML_GPM_SUPPORT_VERSION);
NUMBER(abi::kGpmMetricsV1, NVML_GPM_METRICS_GET_VERSION);
NUMBER(abi::kGpmEngine, NVML_GPM_METRIC_GRAPHICS_UTIL);
NUMBER(abi::kGpmSm, NVML_GPM_METRIC_SM_UTIL);
NUMBER(abi::kGpmOccupancy, NVML_GPM_METRIC_SM_OCCUPANCY);
NUMBER(abi::kGpmTensor, NVML_GPM_METRIC_ANY_TENSOR_UTIL);
NUMBER(abi::kGpmMemory, NVML_GPM_METRIC_DRAM_BW_UTIL);
NUMBER(abi::kGpmFp64, NVML_GPM_METRIC_FP64_UTIL);
NUMBER(abi::kGpmFp32, NVML_GPM_METRIC_FP32_UTIL);
NUMBER(abi::kGpmFp16, NVML_GPM_METRIC_FP16_UTIL);
NUMBER(abi::kGpmPcieSent, NVML_GPM_METRIC_PCIE_TX_PER_SEC);
NUMBER(abi::kGpmPcieReceived, NVML_GPM_METRIC_PCIE_RX_PER_SEC);
NUMBER(abi::kGpmNvLinkReceived, NVML_GPM_METRIC_NVLINK_TOTAL_RX_PER_SEC);
NUMBER(abi::kGpmNvLinkSent, NVML_GPM_METRIC_NVLINK_TOTAL_TX_PER_SEC);

NUMBER(nvml::ComputeMode::kDefault, NVML_COMPUTEMODE_DEFAULT);
NUMBER(nvml::ComputeMode::kExclusiveProcess, NVML_COMPUTEMODE_EXCLUSIVE_PROCESS);

NUMBER(nvml::kEventDoubleBitEcc, nvmlEventTypeDoubleBitEccError);
NUMBER(nvml::kEventXid, nvmlEventTypeXidCriticalError);
NUMBER(nvml::kEventMigConfigChange, nvmlEventMigConfigChange);
NUMBER(nvml::kEventDramRetirementFailure, nvmlEventTypeDramRetirementFailure);
NUMBER(nvml::kEventFatalPoison, nvmlEventTypeFatalPoisonError);
NUMBER(nvml::kEventGpuUnavailable, nvmlEventTypeGpuUnavailableError);
NUMBER(nvml::kEventRecoveryAction, nvmlEventTypeGpuRecoveryAction);

NUMBER(nvml::FabricState::kNotSupported, NVML_GPU_FABRIC_STATE_NOT_SUPPORTED);
NUMBER(nvml::FabricState::kNotStarted, NVML_GPU_FABRIC_STATE_NOT_STARTED);
NUMBER(nvml::FabricState::kInProgress, NVML_GPU_FABRIC_STATE_IN_PROGRESS);
NUMBER(nvml::FabricState::kCompleted, NVML_GPU_FABRIC_STATE_COMPLETED);

NUMBER(sim::kSuccess, NVML_SUCCESS);
NUMBER(sim::kUninitialized, NVML_ERROR_UNINITIALIZED);
NUMBER(sim::kInvalidArgument, NVML_ERROR_INVALID_ARGUMENT);
NUMBER(sim::kNotSupported, NVML_ERROR_NOT_SUPPORTED);
NUMBER(sim::kNoPermission, NVML_ERROR_NO_PERMISSION);
NUMBER(sim::kNotFound, NVML_ERROR_NOT_FOUND);
NUMBER(sim::kInsufficientSize, NVML_ERROR_INSUFFICIENT_SIZE);
NUMBER(sim::kDriverNotLoaded, NVML_ERROR_DRIVER_NOT_LOADED);
NUMBER(sim::kTimeout, NVML_ERROR_TIMEOUT);
NUMBER(sim::kFunctionNotFound, NVML_ERROR_FUNCTION_NOT_FOUND);
NUMBER(sim::kGpuIsLost, NVML_ERROR_GPU_IS_LOST);
NUMBER(sim::kResetRequired, NVML_ERROR_RESET_REQUIRED);
NUMBER(sim::kVersionMismatch, NVML_ERROR_LIB_RM_VERSION_MISMATCH);
NUMBER(sim::kInUse, NVML_ERROR_IN_USE);
NUMBER(sim::kInsufficientResources, NVML_ERROR_INSUFFICIENT_RESOURCES);
NUMBER(sim::kArgumentVersionMismatch, NVML_ERROR_ARGUMENT_VERSION_MISMATCH);
NUMBER(sim::kUnknown, NVML_ERROR_UNKNOWN);

}  // namespace
}  // namespace ndp
