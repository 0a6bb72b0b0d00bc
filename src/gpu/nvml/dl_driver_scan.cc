// Reads what a scan needs of a GPU. What cannot change is asked once in each session.
#include <fmt/format.h>

#include "base/text.h"
#include "nvml/dl_driver.h"

namespace ndp::nvml {
namespace {

// NVML answers these from its memory after the first time.
Reply<Gpu> ReadIdentity(GpuQuery& query, unsigned index) {
  const Library& lib = query.lib;
  NDP_TRY(query.Call(lib.device_by_index, index, &query.device));
  Gpu gpu{.index = index};
  NDP_TRY(gpu.uuid, query.CallForText(lib.device_uuid, query.device));
  if (abi::PciInfo pci{}; query.Call(lib.device_pci, query.device, &pci)) {
    pci.bus_id[sizeof pci.bus_id - 1] = '\0';
    gpu.pci_bus_id = NormalizePciBusId(pci.bus_id).value_or("");
    gpu.pci_id = pci.pci_device_id;
    gpu.pci_subsystem_id = pci.pci_subsystem_id;
  }
  NDP_TRY(query.CheckReached());
  if (gpu.pci_bus_id.empty()) gpu.pci_bus_id = fmt::format("#{}", index);
  return gpu;
}

// Asks only for what `gpu` still lacks.
void CompleteModel(GpuQuery& query, Gpu& gpu) {
  const Library& lib = query.lib;
  if (!gpu.name) {
    if (const auto name = query.CallForText(lib.device_name, query.device)) gpu.name = *name;
  }
  if (!gpu.minor) gpu.minor = query.Optional<unsigned>(lib.device_minor);
  if (!gpu.memory_bytes) {
    if (const auto memory = query.Optional<abi::Memory>(lib.device_memory)) {
      gpu.memory_bytes = memory->total;
    }
  }
  int major = 0;
  int minor = 0;
  if (!gpu.compute_capability &&
      query.Try(lib.device_compute_capability, query.device, &major, &minor)) {
    gpu.compute_capability = {major, minor};
  }
  if (!gpu.brand) gpu.brand = query.Optional<unsigned>(lib.device_brand);
  if (!gpu.architecture) gpu.architecture = query.Optional<unsigned>(lib.device_architecture);
  if (!gpu.cores) gpu.cores = query.Optional<unsigned>(lib.device_cores);
}

void ReadModes(GpuQuery& query, bool with_persistence, Gpu& gpu) {
  const Library& lib = query.lib;
  if (!with_persistence) {
    gpu.persistence_skipped = true;
  } else if (const auto on = query.Optional<unsigned>(lib.device_persistence)) {
    gpu.persistence = *on != 0;
  }
  abi::AddressingMode mode{.version = abi::kAddressingModeV1, .value = 0};
  if (const auto got = query.Try(lib.device_addressing_mode, query.device, &mode); got) {
    gpu.addressing_mode = static_cast<int>(mode.value);
  } else if (got.error().of_gpu()) {
    gpu.addressing_failure = got.error();
  }
}

}  // namespace

Reply<Gpu> DlDriver::ReadGpu(unsigned index) {
  Gates of_unknown_gpu;
  GpuQuery lookup(lib(), of_unknown_gpu, "");
  NDP_TRY(const Gpu identity, ReadIdentity(lookup, index));
  GpuQuery query(lib(), *gates_, identity.pci_bus_id);
  query.device = lookup.device;

  KeptGpu kept = Kept(query.device);
  if (kept.model.uuid != identity.uuid || kept.model.pci_bus_id != identity.pci_bus_id) {
    kept = {.model = identity};
  }
  CompleteModel(query, kept.model);
  Gpu gpu = kept.model;
  ReadModes(query, *reads_persistence_, gpu);
  gpu.fabric = ReadFabric(query);
  ReadMig(query, kept, gpu);
  NDP_TRY(query.CheckReached());
  const MutexLock lock(mutex_);
  kept_[query.device] = std::move(kept);
  return gpu;
}

DlDriver::KeptGpu DlDriver::Kept(abi::Device device) const {
  const MutexLock lock(mutex_);
  const auto kept = kept_.find(device);
  return kept != kept_.end() ? kept->second : KeptGpu();
}

}  // namespace ndp::nvml
