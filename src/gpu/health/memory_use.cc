#include "health/memory_use.h"

#include <algorithm>
#include <map>
#include <ranges>
#include <string_view>

#include "nvml/abi.h"

namespace ndp::health {
namespace {

// Idle servers show up to 22 MiB. A CUDA context takes more than this.
constexpr unsigned kIdleMib = 64;
// GPU instances take memory by their slices. With all slices in use, an idle A100 80GB shows 249
// MiB, an RTX PRO 6000 256, and an H100 59.
constexpr unsigned kIdleMibOfAllSlices = 256;
// Idle desktops show 116 to 1,128 MiB, also while no display is active.
constexpr unsigned kDesktopMib = 2048;

bool SharesMemory(const inventory::Gpu& gpu) {
  if (gpu.addressing_mode) return gpu.addressing_mode == nvml::abi::kAddressingAts;
  // Drivers before 580 do not tell the mode.
  constexpr std::string_view kWithGrace[] = {"GH200", "GB200", "GB300", "GB10"};
  return std::ranges::any_of(kWithGrace,
                             [&](std::string_view name) { return gpu.model().contains(name); });
}

bool IsWorkstationCard(const inventory::Gpu& gpu) {
  constexpr unsigned kQuadro = 1, kQuadroRtx = 12, kNvidiaRtx = 13;  // NVML's brands
  return gpu.brand == kQuadro || gpu.brand == kQuadroRtx || gpu.brand == kNvidiaRtx;
}

unsigned IdleMibOfInstances(const inventory::Gpu& gpu) {
  const unsigned all = std::max(gpu.mig_slots, 1U);
  std::map<unsigned, unsigned> by_instance;
  for (const inventory::MigDevice& mig : gpu.mig) {
    by_instance[mig.gpu_instance] = mig.attributes ? mig.attributes->gpu_instance_slices : all;
  }
  unsigned slices = 0;
  for (const unsigned each : std::views::values(by_instance)) slices += each;
  return kIdleMibOfAllSlices * std::min(slices, all) / all;
}

}  // namespace

bool IsConsumerCard(const inventory::Gpu& gpu) {
  constexpr unsigned kBrands[] = {nvml::abi::kBrandGeForce, nvml::abi::kBrandTitan,
                                  nvml::abi::kBrandGeForceRtx, nvml::abi::kBrandTitanRtx};
  return gpu.brand && std::ranges::count(kBrands, *gpu.brand) != 0;
}

MemoryFacts MemoryFactsOf(const inventory::Gpu& gpu, inventory::Platform platform) {
  return {
      .shared = platform != inventory::Platform::kNvml || SharesMemory(gpu),
      .may_drive_desktop = !gpu.mig_enabled() && (IsConsumerCard(gpu) || IsWorkstationCard(gpu)),
      .idle_mib = kIdleMib + IdleMibOfInstances(gpu)};
}

MemoryUser UserOfMemory(const MemoryFacts& facts, std::optional<unsigned> used_mib,
                        bool has_display) {
  if (facts.shared || !used_mib) return MemoryUser::kUnknown;
  if (*used_mib <= facts.idle_mib) return MemoryUser::kNobody;
  const bool is_desktop = has_display || (facts.may_drive_desktop && *used_mib < kDesktopMib);
  return is_desktop ? MemoryUser::kDesktop : MemoryUser::kProcess;
}

}  // namespace ndp::health
