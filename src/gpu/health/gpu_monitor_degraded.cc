// The part of GpuMonitor for GPUs that work: how much they are used, and whether they are degraded.
#include <algorithm>
#include <ranges>

#include "health/gpu_monitor.h"
#include "nvml/abi.h"

namespace ndp::health {
namespace {

bool IsDesktopCard(const inventory::Gpu& gpu) {
  constexpr unsigned kBrands[] = {nvml::abi::kBrandGeForce, nvml::abi::kBrandTitan,
                                  nvml::abi::kBrandGeForceRtx, nvml::abi::kBrandTitanRtx};
  return gpu.brand && std::ranges::count(kBrands, *gpu.brand) != 0;
}

// The reasons for a slowdown that DCGM's diagnostic accepts on these models.
std::uint64_t UsualClockReasons(const inventory::Gpu& gpu) {
  switch (gpu.pci_id >> 16U) {
    case 0x1DF6:  // V100S
      return nvml::abi::kClocksSoftwareThermal;
    case 0x1E30:  // Quadro RTX 6000 and 8000
      return nvml::abi::kClocksSoftwareThermal | nvml::abi::kClocksHardwareThermal |
             nvml::abi::kClocksHardwareSlowdown;
    default:
      return 0;
  }
}

// The system may use such a GPU's memory too, as a file cache for example.
bool SharesMemory(const inventory::Gpu& gpu) {
  if (gpu.addressing_mode) return gpu.addressing_mode == nvml::abi::kAddressingAts;
  // Drivers before 580 do not tell the mode.
  constexpr std::string_view kWithGrace[] = {"GH200", "GB200", "GB300", "GB10"};
  return std::ranges::any_of(kWithGrace,
                             [&](std::string_view name) { return gpu.model().contains(name); });
}

}  // namespace

void GpuMonitor::SetUnused(const std::set<std::string>& uuids) {
  for (auto& [uuid, gpu] : gpus_) {
    gpu->unused =
        uuids.contains(uuid) && platform_ == inventory::Platform::kNvml && !SharesMemory(gpu->seen);
    if (!gpu->unused) gpu->degradation.OnUsed();
  }
}

void GpuMonitor::OnMeasured(Gpu& gpu, Why why, const ProbeResult& probe) {
  if (probe.failure || probe.uuid != gpu.seen.uuid || !settings_.polling.enabled) {
    gpu.use.reset();
    return;
  }
  GpuUse use{probe.sample.use, probe.sample.temperature, std::nullopt, probe.sample};
  if (use.load_percent == 0U) {
    use.idle_since = gpu.use && gpu.use->idle_since ? *gpu.use->idle_since : deps_.clock.Wall();
  }
  gpu.use = use;
  gpu.in_fabric = inventory::InFabric(probe.sample.fabric);
  gpu.stays_cool = StaysCool(probe.sample);
  if (probe.fails_queries()) return;  // values that are missing would count as good
  // Other probes come in bursts, so several in a row prove nothing.
  if (why != Why::kInterval) return gpu.degradation.OnSample(probe.sample);

  DegradationContext context{.switched = FabricExpected(),
                             .nvlinks_off = gpu.seen.mig_enabled(),
                             .node_has_nvswitch = has_nvswitch_,
                             .desktop_card = IsDesktopCard(gpu.seen),
                             .usual_clock_reasons = UsualClockReasons(gpu.seen),
                             .unused = gpu.unused};
  for (const auto& peer : std::views::values(gpus_)) {
    if (!peer->present || peer->seen.name != gpu.seen.name) continue;
    const DegradedRecord& best = peer->degradation.record();
    context.peer_nvlinks = std::max(context.peer_nvlinks, best.nvlinks);
    context.peer_pcie_lanes = std::max(context.peer_pcie_lanes, best.pcie_lanes);
    context.peer_in_fabric |= peer->in_fabric;
    context.peer_stays_cool |= peer->stays_cool;
    if (!context.switched && peer->seen.mig_enabled()) context.nvlinks_off = true;
  }
  gpu.degradation.OnPoll(probe, context, deps_.clock.Now());
  gpu.nvlinks = probe.nvlinks.complete ? nvml::NvLinkCount() : probe.nvlinks;
  if (probe.nvlinks.complete) callbacks_.links_counted(gpu.seen.uuid, probe.nvlinks.up);
}

void GpuMonitor::ForgetUse() {
  for (auto& [uuid, gpu] : gpus_) gpu->use.reset();
}

std::optional<GpuUse> GpuMonitor::UseOf(const std::string& uuid) const {
  const auto gpu = gpus_.find(uuid);
  const bool polled = gpu != gpus_.end() && driver_ != nullptr && !trouble_.active() &&
                      settings_.polling.enabled && gpu->second->usable() &&
                      !gpu->second->health.cautious();
  return polled ? gpu->second->use : std::nullopt;
}

std::vector<Condition> GpuMonitor::DegradedConditions(const Gpu& gpu) const {
  if (!settings_.polling.enabled || !gpu.usable()) return {};
  return gpu.degradation.conditions(gpu.seen.uuid, settings_.degraded);
}

}  // namespace ndp::health
