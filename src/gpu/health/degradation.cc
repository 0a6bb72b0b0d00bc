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
constexpr DegradedCheck kNoNvLinks{
    Reason::kNoNvLinks, &Reactions::no_nvlinks,
    "check that nvidia-fabricmanager runs and has the version of the driver; without it CUDA fails "
    "with error 802"};
constexpr DegradedCheck kNoFabric{
    Reason::kNoFabric, &Reactions::no_fabric,
    "compare the fabric of the GPUs in `nvidia-smi -q`, and read the fabric manager's log; try ndp "
    "reset <GPU> or a reboot"};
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
constexpr DegradedCheck kThermalSlowdown{
    Reason::kThermalSlowdown, &Reactions::thermal,
    "check the node's fans, its inlet temperature and the GPU's heat sink"};
constexpr DegradedCheck kSramThreshold{
    Reason::kSramThresholdExceeded, &Reactions::sram,
    "run NVIDIA's field diagnostic; the GPU is due for replacement", Remedy::kReplace};
constexpr DegradedCheck kUncorrectableEcc{
    Reason::kUncorrectableEcc, &Reactions::ecc,
    "reset the GPU when no pod uses it: ndp reset <GPU>; if the errors come back, run NVIDIA's "
    "field diagnostic",
    Remedy::kReset};
constexpr DegradedCheck kLeftoverMemory{
    Reason::kLeftoverMemory, &Reactions::leftover_memory,
    "run nvidia-smi on the node and end the process that is in no pod; if there is none: ndp reset "
    "<GPU>; if it is meant to run, set health.degraded.leftoverMemory to ignore"};
constexpr DegradedCheck kVgpuUnlicensed{
    Reason::kVgpuUnlicensed, &Reactions::vgpu_license,
    "read the log of nvidia-gridd; check its token, and that it reaches the licence server"};
constexpr DegradedCheck kDegradedChecks[] = {
    kMemoryUnrepairable, kSramThreshold,  kUncorrectableEcc, kVgpuUnlicensed,   kNoNvLinks,
    kNvLinkDown,         kNoFabric,       kFabricDegraded,   kHardwareSlowdown, kThermalSlowdown,
    kLeftoverMemory,     kPcieLinkNarrow, kPcieReplays};

// Some drivers also set the bit for heat while the GPU is idle.
bool SlowedForHeat(std::uint64_t reasons) {
  return (reasons & nvml::abi::kClocksSoftwareThermal) != 0 &&
         (reasons & nvml::abi::kClocksIdle) == 0;
}

std::string JudgeHeat(std::uint64_t reasons, const DegradationContext& context) {
  // A power brake also sets the bit for heat, on a GPU that is cool.
  if ((reasons & nvml::abi::kClocksPowerBrake) != 0) return "";
  const bool unusual = !context.desktop_card || context.peer_stays_cool;
  return unusual && SlowedForHeat(reasons) ? "the driver slows the GPU down because it is hot" : "";
}

// Links that have been up belong to NvLinkDown, and a GPU that reports its fabric to NotInFabric.
std::string JudgeUntrainedLinks(const ProbeResult& probe, const DegradationContext& context) {
  const bool bad = context.node_has_nvswitch && !context.nvlinks_off && probe.nvlinks.up == 0 &&
                   probe.nvlinks.down > 0 && context.peer_nvlinks == 0;
  return bad ? "the node has NVSwitches, but no NVLink is up" : "";
}

std::string JudgeLeftover(const ProbeResult& probe) {
  const nvml::UseSample& use = probe.sample.use;
  if (!MuchMemoryInUse(use) || probe.display_active == true) return "";
  return fmt::format("{:.0f} GiB of its memory have stayed in use without a pod",
                     use.memory_used_mib.value_or(0) / 1024.0);
}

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

bool MuchMemoryInUse(const nvml::UseSample& use) { return use.memory_used_mib >= 1024U; }

bool StaysCool(const nvml::HealthSample& sample) {
  return sample.use.load_percent > 0U && !SlowedForHeat(sample.clock_reasons.value_or(0));
}

void Degradation::OnUsed() { differing_.erase(Reason(kLeftoverMemory.reason).name()); }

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
    if (probe.nvlinks.complete) {
      Note(kNvLinkDown.reason, JudgeNvLinks(probe, context));
      Note(kNoNvLinks.reason, JudgeUntrainedLinks(probe, context));
    }
    Note(kFabricDegraded.reason,
         inventory::InFabric(sample.fabric) ? JudgeFabricHealth(sample.fabric_health) : "");
  }
  // In MIG mode, the driver may refuse to tell us.
  const bool left_out =
      context.peer_in_fabric && state == nvml::FabricState::kNotSupported && !context.nvlinks_off;
  Note(kNoFabric.reason,
       left_out ? "its peers are in an NVLink fabric, but this GPU has none" : "");
  if (const auto lanes = JudgeLanes(probe, context)) Note(kPcieLinkNarrow.reason, *lanes);
  Note(kPcieReplays.reason, JudgeReplays(probe, now));
  const std::uint64_t reasons = sample.clock_reasons.value_or(0) & ~context.usual_clock_reasons;
  Note(kHardwareSlowdown.reason, JudgeSlowdown(reasons));
  Note(kThermalSlowdown.reason, JudgeHeat(reasons, context));
  if (context.unused) Note(kLeftoverMemory.reason, JudgeLeftover(probe));
  // A guest gets its licence some time after the boot.
  Note(kVgpuUnlicensed.reason,
       sample.vgpu_licensed == false ? "the vGPU has no licence, so NVIDIA slows it down" : "");
  NoteAtOnce(kSramThreshold.reason, probe.sram_threshold_exceeded,
             "uncorrectable SRAM errors have passed NVIDIA's threshold");
  OnSample(sample);
}

void Degradation::OnSample(const nvml::HealthSample& sample) {
  NoteAtOnce(kMemoryUnrepairable.reason, sample.unrepairable_memory,
             "the GPU has memory that cannot be repaired");
  // If ECC is turned off, the driver has no count.
  NoteAtOnce(kUncorrectableEcc.reason, sample.volatile_uncorrected_ecc.value_or(0) > 0,
             "the GPU has had uncorrectable ECC errors since its last reset");
  if (!MuchMemoryInUse(sample.use)) NoteAtOnce(kLeftoverMemory.reason, false);
  if (sample.vgpu_licensed == true) NoteAtOnce(kVgpuUnlicensed.reason, false);
}

void Degradation::NoteAtOnce(const Reason& finding, std::optional<bool> bad,
                             const std::string& message) {
  if (bad == true) record_.findings[finding.name()] = message;
  if (bad == false) record_.findings.erase(finding.name());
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
