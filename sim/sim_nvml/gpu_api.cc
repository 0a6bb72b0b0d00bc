// NVML's functions for the driver and for whole GPUs.
#include <algorithm>
#include <cstdio>
#include <cstring>

#include "sim_nvml/library.h"

// NOLINTBEGIN(readability-identifier-naming): NVML's names.

namespace ndp::sim {
namespace {

void FillPci(const PciAddress& pci, unsigned pci_id, unsigned subsystem_id, abi::PciInfo* info) {
  *info = {.domain = pci.domain,
           .bus = pci.bus,
           .device = pci.device,
           .pci_device_id = pci_id,
           .pci_subsystem_id = subsystem_id};
  std::snprintf(info->bus_id_legacy, sizeof info->bus_id_legacy, "%04X:%02X:%02X.0",
                pci.domain & 0xFFFFU, pci.bus & 0xFFU, pci.device & 0xFFU);
  std::snprintf(info->bus_id, sizeof info->bus_id, "%08X:%02X:%02X.0", pci.domain, pci.bus,
                pci.device);
}

// A GPU has no other links than these.
Return GetLink(const Target& target, unsigned number, Link* link) {
  if (number < kMaxLinks) *link = Library::Get().state()->machine().links[target.slot][number];
  return link->end == kNoLink ? kNotSupported : kSuccess;
}

// Drivers 535 and 555 do not ask again once the registration is complete.
Gpu::Number FabricStateOf(const Target& target) {
  constexpr unsigned kFabric = FunctionId("nvmlDeviceGetGpuFabricInfo");
  constexpr Gpu::Number kCompleted = 3;
  if (target.view->memory->Find(kFabric, target.index)) return kCompleted;
  const std::string_view version = Library::Get().state()->machine().driver_version;
  const Gpu::Number state = target.gpu.fabric_state_now();
  if (state == kCompleted && (version.starts_with("535.") || version.starts_with("555."))) {
    target.view->memory->KeepFirst(kFabric, target.index, kSuccess);
  }
  return state;
}

// Health checks read -1 as "not supported".
template <typename T>
Return SetSupported(T* out, Gpu::Number value) {
  return value < 0 ? kNotSupported : Set(out, value);
}

}  // namespace

NVML_API int nvmlInit_v2() { return Library::Get().Init(FunctionId(__func__), 0); }
NVML_API int nvmlInitWithFlags(unsigned flags) {
  return Library::Get().Init(FunctionId(__func__), flags);
}
NVML_API int nvmlShutdown() {
  Library& library = Library::Get();
  library.Count(FunctionId(__func__));
  if (const Return fault = library.PlayFaults(FunctionId(__func__), -1)) return fault;
  return library.Shutdown();
}

NVML_API const char* nvmlErrorString(int value) {
  Library::Get().Count(FunctionId(__func__));
  const auto found = std::ranges::find(kReturnTexts, value, &ReturnText::value);
  return found == std::end(kReturnTexts) ? "Unknown Error" : found->text;
}

NVML_API int nvmlSystemGetDriverVersion(char* version, unsigned length) {
  NVML_BEGIN();
  return CopyText(Library::Get().state()->machine().driver_version, version, length);
}
NVML_API int nvmlSystemGetNVMLVersion(char* version, unsigned length) {
  NVML_BEGIN();
  const Machine& machine = Library::Get().state()->machine();
  return CopyText(std::to_string(machine.cuda_version / 1000) + "." + machine.driver_version,
                  version, length);
}
NVML_API int nvmlSystemGetCudaDriverVersion_v2(int* version) {
  NVML_BEGIN();
  return Set(version, Library::Get().state()->machine().cuda_version);
}
NVML_API int nvmlSystemGetCudaDriverVersion(int* version) {
  return nvmlSystemGetCudaDriverVersion_v2(version);
}

NVML_API int nvmlDeviceGetCount_v2(unsigned* count) {
  NVML_BEGIN();
  return Set(count, target.view->slots.size());
}
NVML_API int nvmlDeviceGetHandleByIndex_v2(unsigned index, Handle* device) {
  NVML_BEGIN();
  if (index >= target.view->slots.size()) return kInvalidArgument;
  return Library::Get().OpenGpu(*target.view, index, device);
}

// "00000000:07:00.0", "0000:07:00.0" or "07:00.0".
NVML_API int nvmlDeviceGetHandleByPciBusId_v2(const char* bus_id, Handle* device) {
  NVML_BEGIN();
  if (bus_id == nullptr) return kInvalidArgument;
  PciAddress wanted;
  unsigned function = 0;
  if (std::sscanf(bus_id, "%x:%x:%x.%x", &wanted.domain, &wanted.bus, &wanted.device, &function) !=
      4) {
    wanted.domain = 0;
    std::sscanf(bus_id, "%x:%x.%x", &wanted.bus, &wanted.device, &function);
  }
  if (function != 0) return kInvalidArgument;
  const Machine& machine = Library::Get().state()->machine();
  for (std::size_t i = 0; i < target.view->slots.size(); ++i) {
    if (machine.gpus[target.view->slots[i]].pci == wanted) {
      return Library::Get().OpenGpu(*target.view, i, device);
    }
  }
  return kNotFound;
}

NVML_API int nvmlDeviceGetHandleByUUID(const char* uuid, Handle* device) {
  NVML_BEGIN();
  if (uuid == nullptr) return kInvalidArgument;
  const View& view = *target.view;
  const Machine& machine = Library::Get().state()->machine();
  for (std::size_t i = 0; i < view.slots.size(); ++i) {
    if (std::strcmp(machine.gpus[view.slots[i]].uuid, uuid) == 0) {
      return Library::Get().OpenGpu(view, i, device);
    }
    for (std::size_t mig = 0; mig < kMaxMigDevices; ++mig) {
      if (view.mig[i][mig].used && std::strcmp(view.mig[i][mig].uuid, uuid) == 0) {
        return Set(device, ToHandle(kMig, i, mig));
      }
    }
  }
  return kNotFound;
}

NVML_API int nvmlDeviceGetName(Handle device, char* name, unsigned length) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  std::string text = target.gpu.name;
  if (target.mig != nullptr) text += " MIG " + MigName(target.gpu, *target.mig);
  return CopyText(text, name, length);
}
NVML_API int nvmlDeviceGetUUID(Handle device, char* uuid, unsigned length) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return CopyText(target.mig != nullptr ? target.mig->uuid : target.gpu.uuid, uuid, length);
}
NVML_API int nvmlDeviceGetIndex(Handle device, unsigned* index) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return Set(index, target.mig == nullptr ? target.index : target.mig - target.layout().data());
}
NVML_API int nvmlDeviceGetMinorNumber(Handle device, unsigned* minor) {
  NVML_BEGIN_ON(device, kGpu);
  if (Library::Get().state()->machine().platform == Platform::kWsl) return kNotSupported;
  return Set(minor, target.slot);
}
NVML_API int nvmlDeviceGetPciInfo_v3(Handle device, abi::PciInfo* info) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  if (info == nullptr) return kInvalidArgument;
  if (!target.gpu.on_pci_bus) return kNotSupported;
  FillPci(target.gpu.pci, target.gpu.pci_id, target.gpu.pci_subsystem_id, info);
  return kSuccess;
}
NVML_API int nvmlDeviceGetMemoryInfo(Handle device, abi::Memory* memory) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  if (const Return status = FollowInstanceIds(target)) return status;
  if (target.mig != nullptr) return Set(memory, MemoryOfInstance(target));
  if (target.gpu.mig_mode && !target.gpu.mig_monitor) return kNoPermission;
  if (target.gpu.memory_mib == 0) return kNotSupported;  // it uses the system's memory, as a GB10
  const std::uint64_t total = target.gpu.memory_mib << 20U;
  const std::uint64_t used = target.gpu.reserved_bytes() + target.gpu.used_bytes();
  return Set(memory, abi::Memory{.total = total, .free = total - used, .used = used});
}
NVML_API int nvmlDeviceGetCudaComputeCapability(Handle device, int* major, int* minor) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  Set(major, target.gpu.compute_major);
  return Set(minor, target.gpu.compute_minor);
}
NVML_API int nvmlDeviceGetBrand(Handle device, unsigned* brand) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return Set(brand, target.gpu.brand);
}
NVML_API int nvmlDeviceGetPersistenceMode(Handle device, unsigned* mode) {
  NVML_BEGIN_ON(device, kGpu);
  return Set(mode, target.gpu.persistence_mode);
}
NVML_API int nvmlDeviceGetArchitecture(Handle device, unsigned* architecture) {
  NVML_BEGIN_ON(device, kGpu | kMig);
  return Set(architecture, target.gpu.architecture);
}
NVML_API int nvmlDeviceGetAddressingMode(Handle device, abi::AddressingMode* mode) {
  NVML_BEGIN_ON(device, kGpu);
  if (mode == nullptr) return kInvalidArgument;
  if (mode->version != abi::kAddressingModeV1) return kArgumentVersionMismatch;
  mode->value = target.gpu.addressing_mode;
  return kSuccess;
}
NVML_API int nvmlDeviceGetComputeMode(Handle device, int* mode) {
  NVML_BEGIN_ON(device, kGpu);
  return SetSupported(mode, target.gpu.compute_mode);
}
NVML_API int nvmlDeviceSetComputeMode(Handle device, int mode) {
  NVML_BEGIN_ON(device, kGpu);
  const auto written = Library::Get().state()->Write(
      [&](Machine& machine) { machine.gpus[target.slot].compute_mode = mode; });
  return written.ok() ? kSuccess : kNoPermission;
}

NVML_API int nvmlDeviceGetTopologyCommonAncestor(Handle device1, Handle device2, int* level) {
  NVML_BEGIN_ON(device1, kGpu);
  for (std::size_t i = 0; i < target.view->slots.size(); ++i) {
    if (device2 != ToHandle(kGpu, i)) continue;
    const unsigned slot = target.view->slots[i];
    if (const Return status = Library::Get().AwaitGpu(slot)) return status;
    return Set(level, Library::Get().state()->machine().common_ancestor[target.slot][slot]);
  }
  return kInvalidArgument;
}
NVML_API int nvmlDeviceGetNvLinkState(Handle device, unsigned number, int* active) {
  NVML_BEGIN_ON(device, kGpu);
  Link link;
  if (const Return status = GetLink(target, number, &link)) return status;
  return Set(active, link.end != kUnconnected && number >= target.gpu.nvlinks_down);
}
NVML_API int nvmlDeviceGetNvLinkRemotePciInfo_v2(Handle device, unsigned number,
                                                 abi::PciInfo* info) {
  NVML_BEGIN_ON(device, kGpu);
  Link link;
  if (const Return status = GetLink(target, number, &link)) return status;
  if (info == nullptr) return kInvalidArgument;
  FillPci(link.remote, link.remote_pci_id, 0, info);
  return kSuccess;
}
NVML_API int nvmlDeviceGetNvLinkRemoteDeviceType(Handle device, unsigned number, int* type) {
  NVML_BEGIN_ON(device, kGpu);
  Link link;
  if (const Return status = GetLink(target, number, &link)) return status;
  return Set(type, link.end == kUnconnected ? abi::kLinkToUnknown : link.end);
}

NVML_API int nvmlDeviceGetRemappedRows(Handle device, unsigned* correctable,
                                       unsigned* uncorrectable, unsigned* pending,
                                       unsigned* failure) {
  NVML_BEGIN_ON(device, kGpu);
  if (target.gpu.mig_mode || target.gpu.remap_pending < 0) return kNotSupported;
  Set(correctable, 0);
  Set(uncorrectable, 0);
  Set(pending, target.gpu.remap_pending);
  return Set(failure, target.gpu.remap_failure);
}
NVML_API int nvmlDeviceGetRetiredPagesPendingStatus(Handle device, int* pending) {
  NVML_BEGIN_ON(device, kGpu);
  return SetSupported(pending, target.gpu.retired_pending);
}
NVML_API int nvmlDeviceGetTotalEccErrors(Handle device, int type, int counter,
                                         std::uint64_t* count) {
  NVML_BEGIN_ON(device, kGpu);
  const bool known = type == abi::kUncorrectedErrors && counter == abi::kVolatileEcc;
  return target.gpu.ecc_errors < 0 ? kNotSupported : Set(count, known ? target.gpu.ecc_errors : 0);
}
NVML_API int nvmlDeviceGetTemperature(Handle device, int /*sensor*/, unsigned* temperature) {
  NVML_BEGIN_ON(device, kGpu);
  return SetSupported(temperature, target.gpu.temperature);
}
NVML_API int nvmlDeviceGetTemperatureThreshold(Handle device, int kind, unsigned* temperature) {
  NVML_BEGIN_ON(device, kGpu);
  if (kind != abi::kShutdownThreshold) return kNotSupported;
  return SetSupported(temperature, target.gpu.shutdown_temperature);
}
NVML_API int nvmlDeviceGetFieldValues(Handle device, int count, abi::FieldValue* values) {
  NVML_BEGIN_ON(device, kGpu);
  if (count < 0 || values == nullptr) return kInvalidArgument;
  for (int i = 0; i < count; ++i) {
    const unsigned id = values[i].field_id;
    if (id >= abi::kFieldPowerViolation && id <= abi::kFieldReliabilityViolation) {
      Gpu::Number time = 0;
      if (id == abi::kFieldPowerViolation) time = target.gpu.power_violation;
      if (id == abi::kFieldThermalViolation) time = target.gpu.thermal_violation;
      values[i] = {.field_id = id,
                   .value_type = abi::kValueUnsignedLongLong,
                   .nvml_return = time < 0 ? kNotSupported : kSuccess,
                   .value = {.sl = time}};
      continue;
    }
    const Gpu::Number value = id == abi::kFieldRecoveryAction      ? target.gpu.recovery_action
                              : id == abi::kFieldMemoryTemperature ? target.gpu.memory_temperature
                                                                   : -1;
    const bool known = value >= 0;
    // A driver without recovery actions does not know that field.
    const Return refusal = id == abi::kFieldMemoryTemperature ? kNotSupported : kInvalidArgument;
    values[i] = {.field_id = id, .value_type = 1, .nvml_return = known ? kSuccess : refusal};
    values[i].value.ul = known ? static_cast<unsigned>(value) : 0;
  }
  return kSuccess;
}
NVML_API int nvmlDeviceGetGpuFabricInfo(Handle device, abi::FabricInfo* info) {
  NVML_BEGIN_ON(device, kGpu);
  if (info == nullptr) return kInvalidArgument;
  std::memcpy(info->cluster_uuid, target.gpu.fabric_cluster, sizeof info->cluster_uuid);
  info->status = static_cast<unsigned>(target.gpu.fabric_status);
  info->clique = target.gpu.fabric_clique;
  return Set(&info->state, FabricStateOf(target));
}
NVML_API int nvmlDeviceGetGpuFabricInfoV(Handle device, abi::FabricInfoV2* info) {
  NVML_BEGIN_ON(device, kGpu);
  if (info == nullptr) return kInvalidArgument;
  if (info->version != abi::kFabricInfoV2) return kArgumentVersionMismatch;
  std::memcpy(info->cluster_uuid, target.gpu.fabric_cluster, sizeof info->cluster_uuid);
  info->status = static_cast<unsigned>(target.gpu.fabric_status);
  info->clique = target.gpu.fabric_clique;
  info->health_mask = static_cast<unsigned>(target.gpu.fabric_health);
  return Set(&info->state, FabricStateOf(target));
}

}  // namespace ndp::sim

// NOLINTEND(readability-identifier-naming)
