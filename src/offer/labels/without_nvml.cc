#include "labels/without_nvml.h"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <filesystem>

#include "base/text.h"

namespace ndp::labels {
namespace {

constexpr const char* kUnknownVersion = "unknown.unknown.unknown";  // as NVIDIA's program writes it

// In pci.ids, a line for the vendor is followed by lines such as "\t20b0  GA100 [A100 SXM4 40GB]".
std::string PciName(const os::HostFs& host, std::uint64_t device) {
  const std::string start = fmt::format("\t{:04x}  ", device);
  for (const os::HostFs& root : {host, os::HostFs()}) {
    for (const char* file : {"/usr/share/misc/pci.ids", "/usr/share/hwdata/pci.ids"}) {
      const std::string text = root.Read(file).value_or("");
      bool nvidia = false;
      for (const std::string_view line : Split(text, '\n')) {
        if (nvidia && line.starts_with(start)) return std::string(line.substr(start.size()));
        if (!line.starts_with('\t') && !line.starts_with('#')) nvidia = line.starts_with("10de ");
      }
    }
  }
  return "UNKNOWN_DEVICE";
}

// The size of a device's 64-bit address ranges, rounded up to a power of two. `resources` has lines
// "start end flags".
std::uint64_t AddressableBytes(std::string_view resources) {
  std::vector<std::string_view> lines = Split(resources, '\n');
  lines.resize(6);  // the others are not base address registers
  std::uint64_t bytes = 0;
  for (const std::string_view line : lines) {
    const std::vector<std::string_view> words = Split(line, ' ');
    if (words.size() != 3 || (ParseHex(words[2]).value_or(0) & 6U) != 4) continue;
    bytes += ParseHex(words[1]).value_or(0) - ParseHex(words[0]).value_or(0) + 1;
  }
  return bytes == 0 ? 0 : std::bit_ceil(bytes);
}

// Newer releases have NVML, which knows the version.
int CudaVersionOfTegra(std::string_view release) {
  constexpr std::pair<std::string_view, int> kVersions[] = {{"# R32 (release), REVISION: 1", 10000},
                                                            {"# R32 (release), REVISION: 2", 10000},
                                                            {"# R32 (release), REVISION: 3", 10000},
                                                            {"# R32 ", 10020},
                                                            {"# R34 ", 11040},
                                                            {"# R35 ", 11040}};
  for (const auto& [start, version] : kVersions) {
    if (release.starts_with(start)) return version;
  }
  return 0;
}

}  // namespace

inventory::MachineState ReadVfioGpus(const os::HostFs& host) {
  inventory::MachineState machine;
  machine.platform = inventory::Platform::kNvml;  // which has one device for each GPU
  machine.driver.driver_version = kUnknownVersion;
  for (const PciDevice& device : ReadPciDevices(host)) {
    const std::string directory = "/sys/bus/pci/devices/" + device.address;
    std::error_code unbound;
    const auto driver = std::filesystem::read_symlink(host.Path(directory + "/driver"), unbound);
    const bool is_gpu = device.pci_class == kGraphicsClass || device.pci_class == kComputeClass;
    const bool is_virtual = host.Exists(directory + "/physfn");
    if (!is_gpu || is_virtual || driver.filename() != "vfio-pci") continue;
    inventory::Gpu gpu;
    gpu.index = static_cast<unsigned>(machine.gpus.size());
    gpu.uuid = gpu.pci_bus_id = device.address;
    gpu.name =
        PciName(host, ParseHex(Trim(host.Read(directory + "/device").value_or(""))).value_or(0));
    gpu.memory_bytes = AddressableBytes(host.Read(directory + "/resource").value_or(""));
    machine.gpus.push_back(std::move(gpu));
  }
  return machine;
}

void CompleteTegra(const TegraFacts& facts, inventory::MachineState& machine) {
  struct Chip {
    std::uint64_t number;
    const char* name;  // as CUDA has it
    std::pair<int, int> compute_capability;
  };
  constexpr Chip kChips[] = {{33, "NVIDIA Tegra X1", {5, 3}},
                             {24, "NVIDIA Tegra X2", {6, 2}},
                             {25, "Xavier", {7, 2}},
                             {35, "Orin", {8, 7}}};
  const auto* const chip = std::ranges::find(kChips, facts.chip, &Chip::number);
  if (machine.gpus.empty() && chip != std::end(kChips)) {
    inventory::Gpu& gpu = machine.gpus.emplace_back();
    gpu.name = chip->name;
    gpu.compute_capability = chip->compute_capability;
    machine.driver.driver_version = kUnknownVersion;
    machine.driver.cuda_version = CudaVersionOfTegra(facts.release);
  }
  for (inventory::Gpu& gpu : machine.gpus) {
    if (!gpu.memory_bytes) gpu.memory_bytes = facts.memory_bytes;
  }
}

}  // namespace ndp::labels
