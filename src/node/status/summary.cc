#include "status/summary.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <map>

#include "base/text.h"
#include "report/impact.h"

namespace ndp::status {
namespace {

// The worst first. Ranks leave gaps for what is not the state of a GPU.
constexpr GpuState kWorstFirst[] = {
    GpuState::kNeedsReplacement, GpuState::kNeedsReboot,     GpuState::kMissing,
    GpuState::kNeedsBusReset,    GpuState::kHangs,           GpuState::kUnreadable,
    GpuState::kNeedsReset,       GpuState::kTooHot,          GpuState::kUnhealthy,
    GpuState::kWaitingForDriver, GpuState::kWaitingForMps,   GpuState::kRecovering,
    GpuState::kPartlyAvailable,  GpuState::kWaitingForReset, GpuState::kWaitingForPod,
    GpuState::kInMaintenance,    GpuState::kAvailable,       GpuState::kFenced,
    GpuState::kPartlyObserved,   GpuState::kNotOffered,      GpuState::kExcluded};

constexpr int RankOfState(GpuState state) {
  return 2 + 2 * static_cast<int>(std::ranges::find(kWorstFirst, state) - kWorstFirst);
}
constexpr int kStopsAllGpus = 0;
constexpr int kNodeFailure = RankOfState(GpuState::kUnhealthy) + 1;
constexpr int kNodeWarning = RankOfState(GpuState::kAvailable) + 1;

// "`ndp resume`", or "2026-01-02 03:10:00 UTC"
std::string ReleaseEnd(const report::DriverReport& driver) {
  return driver.released_until.empty() ? "`ndp resume`" : report::UtcText(driver.released_until);
}

void AddGpuFindings(const NodeReport& node, std::vector<Finding>& findings) {
  const std::vector<GpuReport> gpus = AllGpus(node);
  const std::vector<std::string> unlisted = UnlistedGpus(node);
  struct Alike {
    GpuReport first;
    std::vector<std::string> names;
  };
  std::map<std::string, Alike> by_state;
  const auto note = [&](const GpuReport& gpu) {
    Alike& alike = by_state.try_emplace(StateWords(gpu), Alike{gpu, {}}).first->second;
    alike.names.push_back(GpuName(node, gpu.index, gpu.uuid));
  };
  for (GpuReport gpu : gpus) {
    if (ToneOf(gpu) != Tone::kGood) note(gpu);
    if (gpu.degraded &&
        (gpu.state == GpuState::kPartlyAvailable || gpu.state == GpuState::kPartlyObserved)) {
      gpu.state = GpuState::kAvailable;
      note(gpu);
    }
  }
  for (const auto& [state, alike] : by_state) {
    constexpr std::size_t kMostNames = 12;  // characters
    const std::size_t count = alike.names.size();
    const std::string predicate = " " + Predicate(alike.first, count > 1) + ".";
    const bool all = count > 1 && count == gpus.size() + unlisted.size();
    const std::string text = (all ? "All" : GpusText(alike.names)) + predicate;
    const bool is_long = !all && count > 1 && Join(alike.names, ", ").size() > kMostNames;
    findings.push_back({text, is_long ? fmt::format("{} GPUs{}", count, predicate) : text,
                        RankOf(alike.first), ToneOf(alike.first)});
  }
  for (const ConditionReport& each : node.conditions) {
    if (each.reason != Reason::kPartlyObserved || each.index) continue;
    const std::string text = fmt::format("GPU {} is not observed.", each.target.gpu);
    findings.push_back({text, text, RankOfState(GpuState::kPartlyObserved), Tone::kOff});
  }
  for (const std::string& address : unlisted) {
    const std::string text = fmt::format("GPU {} is missing.", address);
    findings.push_back({text, text, RankOfState(GpuState::kMissing), Tone::kBad});
  }
}

bool IsFailure(const Condition& condition) {
  return condition.reason.properties().severity == Severity::kFailure;
}

// Whether the sentence about the driver, or about the state of its GPU, stands for the condition.
bool HasOtherFinding(const Condition& condition, const NodeReport& node) {
  const Reason& reason = condition.reason;
  if (reason == Reason::kDriverUnavailable && DriverIsUnusable(node)) return true;
  if (reason == Reason::kPartlyObserved && node.observer) return true;
  if (reason == Reason::kMigModeIgnored) return condition.blocks;  // then no pod gets the GPU
  if (reason.properties().troubles_node) return false;
  const auto gpu = std::ranges::find(node.gpus, condition.target.gpu, &GpuReport::uuid);
  if (gpu == node.gpus.end())
    return std::ranges::count(UnlistedGpus(node), condition.target.gpu) > 0;
  return report::InfoOf(gpu->state).tone == Tone::kBad || (gpu->faulty && !gpu->fenced) ||
         report::ImpactOf(condition, node) == report::Impact::kDegraded;
}

// One sentence for each reason.
void AddHeadlines(const NodeReport& node, std::vector<Finding>& findings) {
  std::map<Reason::Id, std::vector<const ConditionReport*>> by_reason;
  for (const ConditionReport& each : node.conditions) {
    if (report::NeedsMention(each.reason, report::ImpactOf(each, node)) &&
        !HasOtherFinding(each, node))
      by_reason[each.reason.id()].push_back(&each);
  }
  for (const auto& [id, conditions] : by_reason) {
    const Condition& first = *conditions.front();
    const ReasonProperties& reason = first.reason.properties();
    std::vector<std::string> gpus;
    for (const ConditionReport* each : conditions) {
      if (!each->index || reason.troubles_node) continue;
      const std::string name = GpuName(node, *each->index, each->target.gpu);
      if (std::ranges::count(gpus, name) == 0) gpus.push_back(name);
    }
    const std::string brief = fmt::format("{}.", reason.headline);
    const std::string text =
        gpus.empty() ? brief : fmt::format("{} ({}).", reason.headline, GpusText(gpus));
    findings.push_back({text, gpus.size() > 1 ? brief : text, RankOf(first),
                        IsFailure(first) || reason.affects_all_gpus ? Tone::kBad : Tone::kWarn});
  }
}

}  // namespace

int RankOf(const GpuReport& gpu) {
  return RankOfState(gpu.degraded && gpu.state == GpuState::kFenced ? GpuState::kAvailable
                                                                    : gpu.state);
}

int RankOf(const Condition& condition) {
  const Reason& reason = condition.reason;
  if (reason == Reason::kFenced) return RankOfState(GpuState::kFenced);
  if (reason == Reason::kGpuMissing) return RankOfState(GpuState::kMissing);
  if (reason.properties().affects_all_gpus ||
      (condition.is_fault() && condition.target == Target{})) {
    return kStopsAllGpus;
  }
  return IsFailure(condition) || condition.is_fault() ? kNodeFailure : kNodeWarning;
}

std::string CountSentence(const NodeReport& node) {
  const std::vector<GpuReport> gpus = AllGpus(node);
  const std::vector<std::string> unlisted = UnlistedGpus(node);
  const std::size_t total = gpus.size() + unlisted.size();
  std::size_t healthy = 0;
  std::map<report::Occupancy, std::size_t> by_occupancy;
  for (const GpuReport& gpu : gpus) {
    if (gpu.availability == report::Availability::kNone) continue;
    ++healthy;
    ++by_occupancy[gpu.occupancy];
  }
  std::string out = fmt::format("{} GPU{}, {} healthy", total, total == 1 ? "" : "s", healthy);
  if (healthy > 0 && !by_occupancy.contains(report::Occupancy::kUnknown)) {
    out += fmt::format(", {} free", by_occupancy[report::Occupancy::kFree]);
  }
  out += '.';
  const report::DriverReport& driver = node.driver;
  const std::vector<report::ResourceReport>& resources = node.resources;
  const bool has_one_device = driver.platform == "tegra" || driver.platform == "wsl";
  if (total == 0 && has_one_device && !resources.empty()) {
    out = fmt::format("All GPUs are one device, {}.",
                      resources.front().healthy == 0 ? "which is not healthy" : "which is healthy");
  } else if (total == 0) {
    // Without a driver, a resource lists only the devices that pods hold.
    const bool knows_of_gpu =
        !resources.empty() || std::ranges::any_of(node.conditions, [](const Condition& each) {
          return !each.target.gpu.empty();
        });
    const bool is_starting =
        driver.platform == "unknown" && (driver.error.empty() || node.observer || knows_of_gpu);
    out = is_starting ? "The GPUs are not known yet." : "No GPUs.";
  }
  if (total > 1 && !node.observer && has_one_device) out += " They are advertised as one device.";
  return out;
}

// A GPU can wait for the driver while the others work.
bool DriverIsUnusable(const NodeReport& node) {
  return !node.driver.error.empty() ||
         std::ranges::any_of(node.conditions, [](const Condition& each) {
           return each.reason == Reason::kDriverUnavailable && each.target.gpu.empty();
         });
}

bool IsRegistered(const NodeReport& node) {
  return std::ranges::none_of(node.resources, [](const report::ResourceReport& resource) {
    return resource.registration.registered == false;
  });
}

std::vector<Finding> Findings(const NodeReport& node) {
  std::vector<Finding> findings;
  const auto add = [&findings](const std::string& text, int rank, Tone tone) {
    findings.push_back({text, text, rank, tone});
  };
  const report::DriverReport& driver = node.driver;
  if (!driver.released_since.empty()) {
    add(fmt::format("The driver is released until {}.", ReleaseEnd(driver)), kNodeFailure,
        Tone::kWarn);
  } else if (!driver.cpu_node && DriverIsUnusable(node)) {
    add(fmt::format("{}.", Reason(Reason::kDriverUnavailable).properties().headline), kStopsAllGpus,
        Tone::kBad);
  }
  for (const report::ResourceReport& resource : node.resources) {
    if (resource.registration.registered != false) continue;
    add(node.uses_dra ? "The kubelet has not accepted the DRA driver."
                      : fmt::format("{} is not registered with the kubelet.", resource.name),
        kStopsAllGpus, Tone::kBad);
    if (node.uses_dra) break;
  }
  AddGpuFindings(node, findings);
  AddHeadlines(node, findings);
  std::ranges::stable_sort(findings, {}, &Finding::rank);
  return findings;
}

std::string Summary(const NodeReport& node) {
  std::string out = CountSentence(node);
  for (const Finding& finding : Findings(node)) out.append(" ").append(finding.text);
  return out;
}

Tone NodeTone(const NodeReport& node) {
  bool has_healthy = node.observer && !node.gpus.empty();  // an observer has no resources
  for (const report::ResourceReport& resource : node.resources) {
    if (resource.registration.registered == false) return Tone::kBad;
    has_healthy = has_healthy || resource.healthy != 0;
  }
  if (!has_healthy || std::ranges::any_of(node.conditions, IsFailure)) return Tone::kBad;
  bool warn = !node.driver.released_since.empty() ||
              std::ranges::any_of(node.conditions, [&node](const Condition& each) {
                return report::NeedsMention(each.reason, report::ImpactOf(each, node));
              });
  for (const GpuReport& gpu : AllGpus(node)) {
    if (report::InfoOf(gpu.state).tone == Tone::kBad) return Tone::kBad;
    warn = warn || (ToneOf(gpu) != Tone::kGood && gpu.state != GpuState::kExcluded);
  }
  return warn ? Tone::kWarn : Tone::kGood;
}

}  // namespace ndp::status
