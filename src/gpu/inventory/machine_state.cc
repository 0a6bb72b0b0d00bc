#include "inventory/machine_state.h"

#include <algorithm>

#include "base/ids.h"
#include "base/text.h"

namespace ndp::inventory {
namespace {

template <typename Matches>
const Gpu* FindIf(const std::vector<Gpu>& gpus, Matches matches) {
  const auto at = std::ranges::find_if(gpus, matches);
  return at == gpus.end() ? nullptr : &*at;
}

}  // namespace

std::string_view PlatformName(Platform platform) {
  switch (platform) {
    case Platform::kNvml:
      return "nvml";
    case Platform::kTegra:
      return "tegra";
    case Platform::kWsl:
      return "wsl";
    case Platform::kUnknown:
      break;
  }
  return "unknown";
}

bool Gpu::Has(std::string_view device) const {
  return uuid == device ||
         std::ranges::any_of(mig, [&](const MigDevice& each) { return each.uuid == device; });
}

Target Gpu::TargetOf(std::string_view device) const {
  const auto part = std::ranges::find(mig, device, &MigDevice::uuid);
  if (part == mig.end()) return {.gpu = uuid};
  return {
      .gpu = uuid, .gpu_instance = part->gpu_instance, .compute_instance = part->compute_instance};
}

const Gpu* MachineState::FindUuid(std::string_view uuid) const {
  return FindIf(gpus, [&](const Gpu& gpu) { return gpu.Has(uuid); });
}

const Gpu* MachineState::FindIndex(std::uint64_t index) const {
  return FindIf(gpus, [&](const Gpu& gpu) { return gpu.index == index; });
}

const Gpu* MachineState::FindPci(std::string_view pci_bus_id) const {
  return FindIf(gpus, [&](const Gpu& gpu) { return gpu.pci_bus_id == pci_bus_id; });
}

const Gpu* MachineState::Find(std::string_view name) const {
  if (const auto index = ParseGpuIndex(name)) return FindIndex(*index);
  if (const auto pci = NormalizePciBusId(name)) return FindPci(*pci);
  return FindUuid(name);
}

bool InFabric(const std::optional<nvml::Fabric>& fabric) {
  return fabric && fabric->state == nvml::FabricState::kCompleted &&
         fabric->status == nvml::kSuccess;
}

}  // namespace ndp::inventory
