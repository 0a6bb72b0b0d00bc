#include "health/degradation.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "nvml/abi.h"

namespace ndp::health {
namespace {

using Reactions = config::Health::Degraded;

// Links train after a boot, and a change of clocks looks like a slowdown for a moment.
constexpr int kPollsInARow = 3;
// In a minute, for each GT/s of each lane: what a bit error rate of 1e-12 causes.
constexpr double kAllowedReplays = 0.06;

struct DegradedCheck {
  Reason::Id reason;
  config::Reaction Reactions::* reaction;
  const char* next_step;
  Remedy remedy = Remedy::kNone;
};
constexpr DegradedCheck kNvLinkDown{
    Reason::kNvLinkDown, &Reactions::nvlink,
    "check `nvidia-smi nvlink --status` and the fabric manager's log; try ndp reset <GPU> or a "
    "reboot; if the links stay down, have the board or the bridge checked"};
constexpr DegradedCheck kFabricDegraded{
    Reason::kFabricDegraded, &Reactions::fabric,
    "read the fabric manager's log, and have the NVLink switches and cables checked"};
constexpr DegradedCheck kPcieLinkNarrow{
    Reason::kPcieLinkNarrow, &Reactions::pcie_width,
    "drain and power-cycle the node; if the link stays narrow, reseat the GPU and its riser; if "
    "the slot has no more lanes, set health.degraded.pcieWidth to ignore"};
constexpr DegradedCheck kPcieReplays{
    Reason::kPcieReplays, &Reactions::pcie_replays,
    "look for AER errors in the kernel log; reseat the GPU and its riser"};
constexpr DegradedCheck kHardwareSlowdown{
    Reason::kHardwareSlowdown, &Reactions::slowdown,
    "check the node's power supplies, power cables and cooling, and the log of its BMC"};
constexpr DegradedCheck kMemoryUnrepairable{
    Reason::kMemoryUnrepairable, &Reactions::memory,
    "run NVIDIA's field diagnostic; the GPU is due for replacement", Remedy::kReplace};
constexpr DegradedCheck kDegradedChecks[] = {kMemoryUnrepairable, kNvLinkDown,     kFabricDegraded,
                                             kHardwareSlowdown,   kPcieLinkNarrow, kPcieReplays};

std::string JudgeSlowdown(std::uint64_t reasons) {
  if ((reasons & nvml::abi::kClocksPowerBrake) != 0) return "a power brake slows the GPU down";
  if ((reasons & nvml::abi::kClocksHardwareThermal) != 0) return "heat slows the GPU down";
  return (reasons & nvml::abi::kClocksHardwareSlowdown) != 0 ? "the hardware slows the GPU down"
                                                             : "";
}

std::string JudgeFabricHealth(unsigned mask) {
  constexpr std::pair<unsigned, const char*> kFlags[] = {
      {nvml::abi::kFabricLowBandwidthShift, "low bandwidth"},
      {nvml::abi::kFabricRouteRecoveryShift, "a route in recovery"},
      {nvml::abi::kFabricBadRouteShift, "a bad route"},
      {nvml::abi::kFabricTimeoutRecoveryShift, "a recovery from a timeout"}};
  std::vector<std::string> found;
  for (const auto& [shift, text] : kFlags) {
    if (((mask >> shift) & 0x3U) == nvml::abi::kFabricFlagSet) found.emplace_back(text);
  }
  const unsigned configuration = (mask >> nvml::abi::kFabricConfigurationShift) & 0xFU;
  if (configuration > nvml::abi::kFabricConfigurationGood) {
    found.push_back(fmt::format("a wrong configuration (code {})", configuration));
  }
  return found.empty() ? "" : "the NVLink fabric reports " + Join(found, ", ");
}

}  // namespace

void Degradation::OnReset() {
  for (const auto& [reason, message] : record_.findings) differing_[reason] = 1 - kPollsInARow;
}

void Degradation::OnPoll(const ProbeResult& probe, const DegradationContext& context,
                         MonoTime now) {
  const nvml::HealthSample& sample = probe.sample;
  const auto state = sample.fabric.value_or(nvml::Fabric()).state;
  const bool joining = context.switched && (state == nvml::FabricState::kNotStarted ||
                                            state == nvml::FabricState::kInProgress);
  if (!joining) {
    if (probe.nvlinks.complete) Note(kNvLinkDown.reason, JudgeNvLinks(probe, context));
    Note(kFabricDegraded.reason,
         inventory::InFabric(sample.fabric) ? JudgeFabricHealth(sample.fabric_health) : "");
  }
  if (const auto lanes = JudgeLanes(probe, context)) Note(kPcieLinkNarrow.reason, *lanes);
  Note(kPcieReplays.reason, JudgeReplays(probe, now));
  Note(kHardwareSlowdown.reason, JudgeSlowdown(sample.clock_reasons.value_or(0)));
  OnSample(sample);
}

void Degradation::OnSample(const nvml::HealthSample& sample) {
  if (sample.unrepairable_memory == true) {
    record_.findings[Reason(kMemoryUnrepairable.reason).name()] =
        "the GPU has memory that cannot be repaired";
  } else if (sample.unrepairable_memory == false) {
    record_.findings.erase(Reason(kMemoryUnrepairable.reason).name());
  }
}

std::string Degradation::JudgeNvLinks(const ProbeResult& probe, const DegradationContext& context) {
  if (context.nvlinks_off) return "";
  const unsigned up = probe.nvlinks.up;
  record_.nvlinks = std::max(record_.nvlinks, up);
  const unsigned expected = std::max(record_.nvlinks, context.switched ? context.peer_nvlinks : 0);
  return up < expected ? fmt::format("only {} of {} NVLinks are up", up, expected) : "";
}

std::optional<std::string> Degradation::JudgeLanes(const ProbeResult& probe,
                                                   const DegradationContext& context) {
  const inventory::PcieLink& link = probe.pcie;
  if (!link.lanes || !link.max_lanes) return "";
  record_.pcie_lanes = std::max(record_.pcie_lanes, *link.lanes);
  // The maximum alone proves nothing: a virtual machine does not see the real slot.
  const unsigned expected =
      std::min(*link.max_lanes, std::max(record_.pcie_lanes, context.peer_pcie_lanes));
  if (*link.lanes >= expected) return "";
  // A GPU that saves power lowers the speed, and may also turn lanes off.
  if (link.lowest_speed && probe.sample.use.load_percent.value_or(0) == 0) return std::nullopt;
  return fmt::format("the PCIe link has only {} of {} lanes", *link.lanes, expected);
}

std::string Degradation::JudgeReplays(const ProbeResult& probe, MonoTime now) {
  const auto before = std::exchange(replays_, probe.sample.pcie_replays);
  const std::chrono::duration<double, std::ratio<60>> minutes =
      now - std::exchange(replays_read_, now);
  if (!before || !replays_ || *replays_ <= *before) return "";
  // If the link is not known, take a fast one.
  const double limit = kAllowedReplays * probe.pcie.max_gigatransfers.value_or(32) *
                       probe.pcie.max_lanes.value_or(16);
  if (*replays_ - *before <= limit * minutes.count()) return "";
  return fmt::format("the PCIe link repeats more than {:.0f} transfers a minute", limit);
}

void Degradation::Note(const Reason& finding, const std::string& message) {
  const std::string reason = finding.name();
  const auto found = record_.findings.find(reason);
  const std::string recorded = found == record_.findings.end() ? "" : found->second;
  // Good polls count down and bad ones up, so that a mix of them does not end a finding.
  int& polls = differing_[reason];
  polls = message.empty() ? std::min(polls, 0) - 1 : std::max(polls, 0) + 1;
  if (message == recorded) polls = 0;
  if (std::abs(polls) < kPollsInARow) return;
  polls = 0;
  if (message.empty()) {
    record_.findings.erase(reason);
  } else {
    record_.findings[reason] = message;
  }
}

std::vector<Condition> Degradation::conditions(const std::string& uuid,
                                               const Reactions& settings) const {
  std::vector<Condition> all;
  if (record_.findings.empty()) return all;
  for (const DegradedCheck& check : kDegradedChecks) {
    const auto found = record_.findings.find(Reason(check.reason).name());
    const config::Reaction reaction = settings.*check.reaction;
    if (found == record_.findings.end() || reaction == config::Reaction::kIgnore) continue;
    all.push_back({.target = {.gpu = uuid},
                   .reason = check.reason,
                   .message = found->second,
                   .next_step = check.next_step,
                   .blocks = reaction == config::Reaction::kBlock,
                   .remedy = check.remedy});
  }
  return all;
}

}  // namespace ndp::health
