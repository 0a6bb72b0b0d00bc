// The functions of the simulated library, and what they return.
#pragma once

#include <array>
#include <string_view>

namespace ndp::sim {

// A function's place in this list is its number: calls are counted and faults are set by it.
inline constexpr auto kFunctions = std::to_array<std::string_view>(
    {"nvmlInit_v2", "nvmlInitWithFlags", "nvmlShutdown", "nvmlErrorString",
     "nvmlSystemGetDriverVersion", "nvmlSystemGetNVMLVersion", "nvmlSystemGetCudaDriverVersion",
     "nvmlSystemGetCudaDriverVersion_v2",
     // GPUs
     "nvmlDeviceGetCount_v2", "nvmlDeviceGetHandleByIndex_v2", "nvmlDeviceGetHandleByUUID",
     "nvmlDeviceGetHandleByPciBusId_v2", "nvmlDeviceGetName", "nvmlDeviceGetUUID",
     "nvmlDeviceGetIndex", "nvmlDeviceGetMinorNumber", "nvmlDeviceGetPciInfo_v3",
     "nvmlDeviceGetMemoryInfo", "nvmlDeviceGetCudaComputeCapability", "nvmlDeviceGetBrand",
     "nvmlDeviceGetArchitecture", "nvmlDeviceGetAddressingMode", "nvmlDeviceGetComputeMode",
     "nvmlDeviceSetComputeMode", "nvmlDeviceSetMemoryLimits_v1", "nvmlDeviceGetPersistenceMode",
     // links
     "nvmlDeviceGetTopologyCommonAncestor", "nvmlDeviceGetNvLinkState",
     "nvmlDeviceGetNvLinkRemotePciInfo_v2", "nvmlDeviceGetNvLinkRemoteDeviceType",
     // health
     "nvmlDeviceGetRemappedRows", "nvmlDeviceGetRetiredPagesPendingStatus",
     "nvmlDeviceGetTotalEccErrors", "nvmlDeviceGetTemperature", "nvmlDeviceGetTemperatureThreshold",
     "nvmlDeviceGetFieldValues", "nvmlDeviceGetGpuFabricInfo", "nvmlDeviceGetGpuFabricInfoV",
     // use and degradation
     "nvmlDeviceGetNumGpuCores", "nvmlDeviceGetClockInfo", "nvmlDeviceGetTotalEnergyConsumption",
     "nvmlDeviceGetEncoderUtilization", "nvmlDeviceGetDecoderUtilization",
     "nvmlDeviceGetUtilizationRates", "nvmlDeviceGetMemoryInfo_v2", "nvmlDeviceGetPowerUsage",
     "nvmlDeviceGetCurrentClocksEventReasons", "nvmlDeviceGetPcieReplayCounter",
     "nvmlDeviceGetUnrepairableMemoryFlag_v1", "nvmlDeviceGetSramEccErrorStatus",
     "nvmlDeviceGetDisplayActive", "nvmlDeviceGetVirtualizationMode",
     "nvmlDeviceGetGridLicensableFeatures_v4", "nvmlDeviceGetMaxClockInfo", "nvmlDeviceGetFanSpeed",
     "nvmlDeviceGetPowerManagementLimit", "nvmlDeviceGetPowerManagementLimitConstraints",
     "nvmlDeviceGetEnforcedPowerLimit", "nvmlDeviceGetPowerManagementDefaultLimit",
     "nvmlDeviceGetSamples",
     // GPM
     "nvmlGpmQueryDeviceSupport", "nvmlGpmSampleAlloc", "nvmlGpmSampleFree", "nvmlGpmSampleGet",
     "nvmlGpmMetricsGet",
     // confidential computing
     "nvmlSystemGetConfComputeSettings", "nvmlSystemGetConfComputeGpusReadyState",
     // processes
     "nvmlDeviceGetComputeRunningProcesses_v2", "nvmlDeviceGetGraphicsRunningProcesses_v2",
     "nvmlDeviceGetMPSComputeRunningProcesses_v2", "nvmlDeviceGetProcessUtilization",
     // events
     "nvmlEventSetCreate", "nvmlEventSetFree", "nvmlDeviceGetSupportedEventTypes",
     "nvmlDeviceRegisterEvents", "nvmlEventSetWait", "nvmlEventSetWait_v2",
     // changes of MIG
     "nvmlDeviceSetMigMode", "nvmlDeviceGetGpuInstancePossiblePlacements_v2",
     "nvmlDeviceGetGpuInstances", "nvmlDeviceCreateGpuInstance",
     "nvmlDeviceCreateGpuInstanceWithPlacement", "nvmlGpuInstanceDestroy",
     "nvmlGpuInstanceGetComputeInstances", "nvmlGpuInstanceCreateComputeInstance",
     "nvmlComputeInstanceDestroy",
     // MIG
     "nvmlDeviceGetMigMode", "nvmlDeviceGetMaxMigDeviceCount",
     "nvmlDeviceGetMigDeviceHandleByIndex", "nvmlDeviceGetDeviceHandleFromMigDeviceHandle",
     "nvmlDeviceIsMigDeviceHandle", "nvmlDeviceGetGpuInstanceId", "nvmlDeviceGetComputeInstanceId",
     "nvmlDeviceGetAttributes_v2", "nvmlDeviceGetGpuInstanceProfileInfo",
     "nvmlDeviceGetGpuInstanceById", "nvmlGpuInstanceGetInfo",
     "nvmlGpuInstanceGetComputeInstanceProfileInfo", "nvmlGpuInstanceGetComputeInstanceById",
     "nvmlComputeInstanceGetInfo_v2"});

// -1: the library has no such function.
constexpr int FindFunction(std::string_view name) {
  for (std::size_t i = 0; i < kFunctions.size(); ++i) {
    if (kFunctions[i] == name) return static_cast<int>(i);
  }
  return -1;
}

enum Return : int {
  kSuccess = 0,
  kUninitialized = 1,
  kInvalidArgument = 2,
  kNotSupported = 3,
  kNoPermission = 4,
  kNotFound = 6,
  kInsufficientSize = 7,
  kDriverNotLoaded = 9,
  kTimeout = 10,
  kFunctionNotFound = 13,
  kGpuIsLost = 15,
  kResetRequired = 16,
  kOperatingSystem = 17,
  kVersionMismatch = 18,
  kInUse = 19,
  kInsufficientResources = 23,
  kArgumentVersionMismatch = 25,
  kUnknown = 999,
};

struct ReturnText {
  Return value;
  std::string_view name;  // for the command line
  const char* text;       // nvmlErrorString's
};
inline constexpr ReturnText kReturnTexts[] = {
    {kSuccess, "success", "Success"},
    {kUninitialized, "uninitialized", "Uninitialized"},
    {kInvalidArgument, "invalid-argument", "Invalid Argument"},
    {kNotSupported, "not-supported", "Not Supported"},
    {kNoPermission, "no-permission", "Insufficient Permissions"},
    {kNotFound, "not-found", "Not Found"},
    {kInsufficientSize, "insufficient-size", "Insufficient Size"},
    {kDriverNotLoaded, "driver-not-loaded", "Driver Not Loaded"},
    {kTimeout, "timeout", "Timeout"},
    {kFunctionNotFound, "function-not-found", "Function Not Found"},
    {kGpuIsLost, "gpu-is-lost", "GPU is lost"},
    {kResetRequired, "reset-required", "GPU requires reset"},
    {kOperatingSystem, "operating-system", "The operating system has blocked the request."},
    {kVersionMismatch, "version-mismatch", "RM has detected an NVML/RM version mismatch."},
    {kInUse, "in-use", "In use by another client"},
    {kInsufficientResources, "insufficient-resources", "Insufficient Resources"},
    {kArgumentVersionMismatch, "argument-version-mismatch", "Argument version mismatch"},
    {kUnknown, "unknown", "Unknown Error"},
};

}  // namespace ndp::sim
