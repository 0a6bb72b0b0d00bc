#include "maintenance/monitors.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <utility>
#include <variant>

#include "report/monitor_labels.h"

namespace ndp::maintenance {
namespace {

// The end of a process causes no event.
constexpr Duration kFastScans = std::chrono::seconds(1);
constexpr Duration kSlowScans = std::chrono::seconds(10);
// A scan reads every descriptor of every process, and a pod can hold its GPU for days.
constexpr Duration kScansBesidePods = std::chrono::minutes(5);
// For a program that opens the GPU only for a moment, or that is ending. Also for a scan.
constexpr Duration kOpenerPatience = std::chrono::seconds(10);
// A DaemonSet's pod has usually ended this long after its label has changed.
constexpr Duration kMonitorsEnd = std::chrono::seconds(15);
constexpr Duration kMonitorsPatience = std::chrono::minutes(2);
// One job often leads to another, as a reset does to a layout.
constexpr Duration kPauseLingers = std::chrono::seconds(2);
// Between pauses that do not help. The node has no monitoring during each of them.
constexpr Duration kShortestRest = std::chrono::minutes(10);
constexpr Duration kLongestRest = std::chrono::hours(4);

bool SeesPrograms(const Facts& facts) {
  return facts.programs != nullptr && facts.programs->found.has_value();
}

bool ScanIsOlderThan(MonoTime time, const Facts& facts) {
  return facts.programs != nullptr && facts.programs->taken + 2 * kFastScans < time;
}

// Those beside which the job must not begin. Most programs do not keep MIG instances open.
Openers OpenersOf(const Job& job, const Facts& facts) {
  return {.programs = job.resets_gpu ? ProgramsOn(job.gpu, facts) : GpuPrograms(),
          .pods = facts.ledger.MonitorsOf(job.targets, facts.names)};
}

std::set<std::string> NamesOfOpeners(const Openers& openers) {
  std::set<std::string> names(openers.pods.begin(), openers.pods.end());
  for (const GpuProgram& program : openers.programs) names.insert(program.name);
  return names;
}

}  // namespace

bool PausesMonitors(const config::Settings& settings) {
  return settings.cluster.pause_monitors && !settings.cluster.agent_dir.empty();
}

std::string PauseText() {
  return fmt::format("pause monitoring by the node's label {}, and by these if they are true: {}",
                     report::kPauseLabel, fmt::join(report::kMonitorLabels, ", "));
}

GpuPrograms ProgramsOn(const std::string& uuid, const Facts& facts) {
  const inventory::Gpu* gpu = facts.machine().FindUuid(uuid);
  if (gpu == nullptr || facts.programs == nullptr) return {};
  const std::vector<std::string> users = facts.ledger.PodsOf({{.gpu = uuid}}, {});
  GpuPrograms programs = facts.programs->found.value_or(GpuPrograms());
  std::erase_if(programs, [&](const GpuProgram& program) {
    const auto is_open = [&](const std::string& node) { return program.nodes.contains(node); };
    const auto runs_it = [&](const std::string& pod) { return program.IsInPod(pod); };
    const bool may_be_ours = facts.programs->in_round && program.name == "nvidia-smi";
    return may_be_ours || program.is_persistence_daemon() ||
           std::ranges::none_of(gpu->device_nodes, is_open) || std::ranges::any_of(users, runs_it);
  });
  return programs;
}

Hindrance Monitors::Check(const Job& job, const Facts& facts) {
  if (job.targets.empty()) return {};
  Watch& watch = watches_.try_emplace(job.id, Watch{.since = facts.now}).first->second;
  watch.checked = true;
  const Reset* reset = std::get_if<Reset>(&job.work);
  watch.withholds |= reset != nullptr && !reset->can_wait;
  const Openers openers = OpenersOf(job, facts);
  const bool awaits_only_pods = openers.empty() && !facts.ledger.PodsOf(job.targets, {}).empty();
  if (watch.awaits_only_pods && !awaits_only_pods) watch.since = facts.now;
  watch.awaits_only_pods = awaits_only_pods;
  if (job.resets_gpu && AwaitsScan(job, facts)) {
    // Devices that are already withheld must not be advertised during the scan.
    return {.kind = watch.withholds ? Hindrance::Kind::kNone : Hindrance::Kind::kUnknown};
  }
  if (openers.empty() || MayPause(job, openers, facts)) {
    watch.withholds = true;
    watch.hindered_since.reset();
    return {};
  }
  const MonoTime since = watch.hindered_since.value_or(facts.now);
  watch.hindered_since = since;
  const MonoTime deadline = since + kOpenerPatience;
  const bool is_unconfirmed = openers.pods.empty() && ScanIsOlderThan(deadline, facts);
  if (watch.withholds && (facts.now < deadline || is_unconfirmed)) return {};
  const bool stayed = HasGivenUp(job.gpu, openers, facts.now);
  return {.kind = Hindrance::Kind::kLasting,
          .why = (stayed ? "a pause of monitoring has not helped; " : "") + openers.Text(),
          .next_step =
              openers.HowToStop(facts.settings.cluster.node_name, PausesMonitors(facts.settings))};
}

bool Monitors::AwaitsScan(const Job& job, const Facts& facts) const {
  const auto watch = watches_.find(job.id);
  return watch != watches_.end() && ScanIsOlderThan(watch->second.since, facts) &&
         (job.resets_gpu || facts.now < watch->second.since + kOpenerPatience);
}

bool Monitors::HasGivenUp(const std::string& gpu, const Openers& openers, MonoTime now) const {
  const auto last = given_up_.find(gpu);
  if (last == given_up_.end() || now >= last->second.until) return false;
  const std::set<std::string>& stayed = last->second.stayed;
  const auto has_stayed = [&](const std::string& name) { return stayed.contains(name); };
  return stayed.empty() || std::ranges::any_of(NamesOfOpeners(openers), has_stayed);
}

bool Monitors::MayPause(const Job& job, const Openers& openers, const Facts& facts) const {
  return PausesMonitors(facts.settings) && !HasGivenUp(job.gpu, openers, facts.now) &&
         std::ranges::none_of(openers.programs, &GpuProgram::RunsOnHost);
}

void Monitors::GiveUp(const std::string& gpu, const Openers& openers, MonoTime now) {
  GivenUp& last = given_up_[gpu];
  const Duration length = std::clamp(2 * last.length, kShortestRest, kLongestRest);
  last = {.until = now + length, .length = length, .stayed = NamesOfOpeners(openers)};
}

void Monitors::Step(const Facts& facts, const Rounds& rounds, std::vector<Job>& jobs,
                    Actions& actions) {
  std::erase_if(watches_, [](const auto& entry) { return !entry.second.checked; });
  for (auto& [id, watch] : watches_) watch.checked = false;
  bool needed = paused_since_ && rounds.in_round() && !facts.driver.released;
  for (Job& job : jobs) needed |= StepJob(facts, rounds, job);
  StepPause(facts, needed, actions);
  AskForScan(facts, actions);
}

bool Monitors::StepJob(const Facts& facts, const Rounds& rounds, Job& job) {
  if (job.needs_closed_driver && AwaitsScan(job, facts)) {
    job.waits = "until it is known which programs have the GPU open";
    return false;
  }
  const Openers openers = OpenersOf(job, facts);
  if (!openers.empty()) job.waits = "because " + openers.Text();
  const bool may_be_open =
      job.needs_closed_driver && (!SeesPrograms(facts) || !ProgramsOn(job.gpu, facts).empty());
  // Also if none is seen: a monitor that restarts could open the GPU at any moment.
  const bool helps = !openers.empty() || job.needs_closed_driver;
  if (!helps || !MayPause(job, openers, facts) ||
      !rounds.Obstacles(job, facts, /*alone=*/!facts.others_run()).empty()) {
    return false;
  }
  const Attempt first{.since = facts.now,
                      .try_at = paused_since_.value_or(facts.now) + kMonitorsEnd};
  const Attempt& attempt = attempts_.try_emplace(job.gpu, first).first->second;
  if (!openers.empty() && facts.now >= attempt.since + kMonitorsPatience) {
    GiveUp(job.gpu, openers, facts.now);
    attempts_.erase(job.gpu);
    return false;
  }
  if (!openers.empty() || (may_be_open && facts.now < attempt.try_at))
    job.waits = "for monitoring to pause";
  return true;
}

void Monitors::StepPause(const Facts& facts, bool needed, Actions& actions) {
  // A monitor lists the MIG devices only at its start.
  const bool restarts = std::exchange(devices_changed_, false);
  const MonoTime since = paused_since_.value_or(facts.now);
  if (needed || restarts) paused_until_ = std::max(paused_until_, facts.now + kPauseLingers);
  if (restarts) paused_until_ = std::max(paused_until_, since + kMonitorsEnd);
  const bool overdue = facts.now >= since + report::kLongestMonitorPause;
  if (overdue) {
    for (const auto& [gpu, attempt] : attempts_) GiveUp(gpu, {}, facts.now);
  }
  if (overdue || facts.now >= paused_until_ || !PausesMonitors(facts.settings)) {
    paused_since_.reset();
    paused_until_ = {};
    attempts_.clear();
    return;
  }
  paused_since_ = since;
  // Another message would give the condition a new start, and so the agent a new deadline.
  actions.conditions.push_back({.reason = Reason::kMonitorsPaused,
                                .message = "monitoring is paused for the change of a GPU",
                                .cause = Cause::kTransition,
                                .remedy = Remedy::kWait});
  actions.WakeAt(facts.now + kFastScans);
}

void Monitors::AskForScan(const Facts& facts, Actions& actions) const {
  if (watches_.empty()) return;
  const bool soon =
      paused_since_ || std::ranges::any_of(watches_, [&](const auto& entry) {
        const Watch& watch = entry.second;
        return facts.now < watch.hindered_since.value_or(watch.since) + kOpenerPatience;
      });
  const bool seldom = std::ranges::all_of(
      watches_, [](const auto& entry) { return entry.second.awaits_only_pods; });
  const Duration interval = soon ? kFastScans : seldom ? kScansBesidePods : kSlowScans;
  actions.scan_programs =
      facts.programs != nullptr && facts.now >= facts.programs->taken + interval;
  actions.WakeAt(facts.now + interval);
}

bool Monitors::OnDone(const Facts& facts, const Job& job, const Status& result) {
  if (result.ok()) {
    const Reset* reset = std::get_if<Reset>(&job.work);
    devices_changed_ |= reset == nullptr || reset->leaves_trace;
    given_up_.erase(job.gpu);
  }
  const auto attempt = attempts_.find(job.gpu);
  if (attempt == attempts_.end()) return false;
  const bool in_use = !result.ok() && result.error().code() == Code::kUnavailable;
  if (in_use && (!SeesPrograms(facts) || !ProgramsOn(job.gpu, facts).empty())) {
    attempt->second.try_at = facts.now + kMonitorsEnd;
    if (facts.now < attempt->second.since + kMonitorsPatience) return true;
    GiveUp(job.gpu, {}, facts.now);
  }
  attempts_.erase(attempt);
  return false;
}

}  // namespace ndp::maintenance
