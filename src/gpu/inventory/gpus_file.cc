#include "inventory/gpus_file.h"

#include <algorithm>

#include "doc/fields.h"

namespace ndp::inventory {
namespace {

struct GpusFormat {
  static doc::Names NamesOf(Platform) { return {"unknown", "nvml", "tegra", "wsl"}; }

  static void Fields(auto& io, doc::Is<SavedGpus> auto& it) {
    io("boot", it.boot_id);
    io("platform", it.machine.platform);
    io("driverVersion", it.machine.driver.driver_version);
    io("cudaVersion", it.machine.driver.cuda_version);
    io("gpus", it.machine.gpus);
    io("accepted", it.accepted);
  }

  static void Fields(auto& io, doc::Is<Gpu> auto& it) {
    io("uuid", it.uuid);
    io("index", it.index);
    io("firstIndex", it.first_index);
    io("pciBusId", it.pci_bus_id);
    io("present", it.present);
    io("name", it.name);
    io("memoryBytes", it.memory_bytes);
    io("computeCapability", it.compute_capability);
    io("addressingMode", it.addressing_mode);
    io("usesSystemMemory", it.uses_system_memory, it.uses_system_memory);
    io("numaNode", it.numa_node);
    io("minor", it.minor);
    io("deviceNodes", it.device_nodes);
    io("fabric", it.fabric);
    io("migMode", it.mig_mode);
    io("migDevices", it.mig);
  }

  static void Fields(auto& io, doc::Is<MigDevice> auto& it) {
    io("uuid", it.uuid);
    io("slot", it.slot);
    io("gpuInstance", it.gpu_instance);
    io("computeInstance", it.compute_instance);
    io("profile", it.profile);
    io("deviceNodes", it.device_nodes);
    io("trouble", it.trouble);
    io("attributes", it.attributes);
  }

  static void Fields(auto& io, doc::Is<nvml::MigAttributes> auto& it) {
    io("multiprocessors", it.multiprocessors);
    io("copyEngines", it.copy_engines);
    io("decoders", it.decoders);
    io("encoders", it.encoders);
    io("jpegEngines", it.jpeg_engines);
    io("ofaEngines", it.ofa_engines);
    io("gpuInstanceSlices", it.gpu_instance_slices);
    io("computeInstanceSlices", it.compute_instance_slices);
    io("memoryMiB", it.memory_mib);
  }

  static void Fields(auto& io, doc::Is<nvml::Fabric> auto& it) {
    io("state", it.state);
    io("status", it.status);
    io("cluster", it.cluster_uuid);
    io("clique", it.clique);
  }

  static void Fields(auto& io, doc::Is<nvml::MigMode> auto& it) {
    io("current", it.current);
    io("pending", it.pending);
  }

  static void Fields(auto& io, doc::Is<std::pair<int, int>> auto& it) {
    io("major", it.first);
    io("minor", it.second);
  }
};

}  // namespace

Result<SavedGpus> GpusFromDoc(const doc::Value& document) {
  auto saved = doc::Read<SavedGpus>(GpusFormat(), document);
  // UUIDs become device IDs, which the kubelet needs to be different.
  std::set<std::string> uuids = {""};
  const auto is_distinct = [&](const auto& device) { return uuids.insert(device.uuid).second; };
  for (const Gpu& gpu : saved.machine.gpus) {
    if (is_distinct(gpu) && std::ranges::all_of(gpu.mig, is_distinct)) continue;
    return Error(Code::kInvalidArgument, "a UUID is missing or repeated");
  }
  return saved;
}

doc::Value GpusToDoc(const SavedGpus& gpus) { return doc::Write(GpusFormat(), gpus); }

}  // namespace ndp::inventory
