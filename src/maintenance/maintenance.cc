#include "maintenance/maintenance.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <thread>
#include <utility>

#include "base/log.h"

namespace ndp::maintenance {
namespace {

// Locks, and the end of a driver session or of another plugin, cause no event.
constexpr Duration kRoundPoll = std::chrono::milliseconds(200);
constexpr Duration kHangPoll = std::chrono::seconds(2);
constexpr Duration kOthersPoll = std::chrono::seconds(1);
// The kubelet may be admitting a pod with a device of a plugin that has just ended.
constexpr Duration kOthersAdmissions = std::chrono::seconds(10);
// The driver usually closes within 5 s.
constexpr Duration kCloseLimit = std::chrono::seconds(30);
// An action makes several slow calls.
constexpr int kWatchdogsPerRound = 5;

bool AnyOverlaps(const std::vector<Target>& targets, const Target& device) {
  return std::ranges::any_of(targets, [&](const Target& each) { return each.Overlaps(device); });
}

}  // namespace

void AddForTargets(Condition condition, const std::string& gpu, const std::vector<Target>& targets,
                   std::vector<Condition>& to) {
  condition.blocks = !targets.empty();
  for (const Target& target : targets.empty() ? std::vector{Target{.gpu = gpu}} : targets) {
    condition.target = target;
    to.push_back(condition);
  }
}

std::string HoldersOf(const std::vector<Target>& targets, const ledger::Ledger& ledger,
                      const ledger::PodNames& names) {
  const std::vector<std::string> pods = ledger.PodsOf(targets, names);
  if (pods.empty()) return "";
  return fmt::format("pod{} {}", pods.size() == 1 ? "" : "s", fmt::join(pods, ", "));
}

bool HoldersAreKnown(const std::string& gpu, const ledger::Ledger& ledger) {
  const auto row = std::ranges::find(ledger.gpus, gpu, &report::GpuReport::uuid);
  return row != ledger.gpus.end() && row->occupancy != report::Occupancy::kUnknown;
}

Maintenance::Maintenance(Deps deps, const std::filesystem::path& socket_directory)
    : deps_(std::move(deps)), files_(socket_directory) {}

void Maintenance::Start() {
  watch_ = deps_.directories.Watch(files_.directory(),
                                   [this](os::DirectoryChange, std::string_view name) {
                                     if (name.empty() || name.ends_with(".json")) deps_.changed();
                                   });
  WatchOtherRound();
}

std::vector<Condition> Maintenance::Update(const std::vector<Job>& jobs,
                                           const ledger::Ledger& ledger,
                                           const ledger::PodNames& names, Duration watchdog) {
  const MonoTime now = deps_.clock.Now();
  wake_at_.reset();
  waits_for_pods_ = false;
  std::erase_if(blocked_since_, [&](const auto& entry) {
    return std::ranges::count(jobs, entry.first, &Job::id) == 0;
  });
  for (const Job& job : jobs) blocked_since_.try_emplace(job.id, now);
  if (jobs_.empty()) WatchOtherRound();
  // Another plugin would keep the driver open, and could hand out the devices or undo the change.
  alone_ = jobs.empty() || !others_run();
  if (!alone_) {
    others_admit_until_ = now + kOthersPoll + kOthersAdmissions;
    WakeAt(now + kOthersPoll);
  }
  // An older instance would begin the round, wait for an answer that we do not give, and then count
  // the reset as failed.
  files_.Reserve(!alone_ && !in_round());

  std::vector<std::string> obstacles;
  std::vector<Job> free;
  for (const Job& job : jobs) {
    obstacles.push_back(Obstacle(job, ledger, names));
    if (obstacles.back().empty() && std::ranges::count(free, job.gpu, &Job::gpu) == 0) {
      free.push_back(job);
    }
  }
  const bool begins = !in_round() && !free.empty();
  if (begins) Begin(std::move(free), watchdog);

  // Before the round can end: its targets stay blocked until the owners have seen the results.
  std::vector<Condition> conditions;
  AddRoundConditions(conditions);
  for (std::size_t i = 0; i < jobs.size(); ++i) {
    const Job& job = jobs[i];
    const auto is_job = [&](const Round::Change& change) {
      return change.gpu == job.gpu && change.targets == job.targets;
    };
    if (std::ranges::any_of(round_.changes, is_job)) continue;
    AddForTargets({.reason = job.reason,
                   .message = job.what + " waits " +
                              (obstacles[i].empty() ? "for other maintenance" : obstacles[i]),
                   .next_step = job.next_step,
                   .cause = Cause::kTransition,
                   .remedy = Remedy::kWait},
                  job.gpu, job.targets, conditions);
  }

  // Not in the update that takes the lock: its jobs and holders were read before that.
  if (phase_ == Phase::kPreparing && !begins) {
    Prepare(jobs, ledger);
  } else if (phase_ == Phase::kActing && now >= round_.deadline) {
    deps_.machine.Suspend(false);
  } else if (phase_ == Phase::kVerifying || phase_ == Phase::kCatchingUp) {
    deps_.machine.Suspend(false);
    if (Checked()) End();
  }
  if (in_round()) WakeAt(now + (now < round_.deadline ? kRoundPoll : kHangPoll));
  timer_.Cancel();
  if (wake_at_) timer_ = deps_.loop.After(*wake_at_ - now, [this] { deps_.changed(); });
  return conditions;
}

std::string Maintenance::Obstacle(const Job& job, const ledger::Ledger& ledger,
                                  const ledger::PodNames& names) {
  if (const std::string pods = HoldersOf(job.targets, ledger, names); !pods.empty()) {
    waits_for_pods_ = true;
    return "for " + pods;
  }
  if (!job.targets.empty() && !HoldersAreKnown(job.gpu, ledger)) {
    return "until it is known which pods hold the GPU";
  }
  if (deps_.machine.session().released()) return "for `ndp resume`";
  if (!alone_) return "until only one device plugin runs on this node";
  if (!AdmissionsAreOver(job.targets, blocked_since_.at(job.id))) {
    return "some seconds, in case the kubelet is admitting a pod";
  }
  return "";
}

bool Maintenance::AdmissionsAreOver(const std::vector<Target>& targets, MonoTime blocked) {
  const auto machine = deps_.machine.state();
  if (machine == nullptr) return true;  // nothing is listed
  std::set<std::string> uuids;
  for (const inventory::Gpu& gpu : machine->gpus) {
    if (AnyOverlaps(targets, {.gpu = gpu.uuid})) uuids.insert(gpu.uuid);
    for (const inventory::MigDevice& mig : gpu.mig) {
      if (AnyOverlaps(targets, {"", gpu.uuid, mig.gpu_instance, mig.compute_instance})) {
        uuids.insert(mig.uuid);
      }
    }
  }
  auto end = deps_.admissions_end(uuids, blocked);
  if (end && !uuids.empty()) end = std::max(*end, others_admit_until_);
  if (end && *end <= deps_.clock.Now()) return true;
  if (end) WakeAt(*end);
  return false;
}

void Maintenance::Begin(std::vector<Job> jobs, Duration watchdog) {
  const MonoTime now = deps_.clock.Now();
  close_by_ = now + kCloseLimit;
  Round round{.id = RandomId(), .deadline = close_by_ + kWatchdogsPerRound * watchdog};
  for (const Job& job : jobs) round.changes.push_back({job.gpu, job.what, job.targets});
  const Status locked = files_.Lock(round);
  if (!locked.ok() && locked.error().code() == Code::kUnavailable) return WakeAt(now + kRoundPoll);
  jobs_ = std::move(jobs);
  if (!locked.ok()) return Fail(locked.error());
  round_ = std::move(round);
  phase_ = Phase::kPreparing;
  deps_.changed();
}

void Maintenance::Prepare(const std::vector<Job>& wanted, const ledger::Ledger& ledger) {
  for (const Job& job : jobs_) {
    const auto same = std::ranges::find(wanted, job.id, &Job::id);
    if (same == wanted.end() || same->targets != job.targets ||
        !Obstacle(job, ledger, {}).empty()) {
      return End();  // those that are still wanted wait again
    }
  }
  deps_.machine.Suspend(true);
  if (deps_.machine.session().closed()) return Act();
  if (deps_.clock.Now() < close_by_) return;
  Fail(Error(Code::kDeadlineExceeded,
             "a driver call has not ended, so the driver cannot be closed"));
}

void Maintenance::Act() {
  phase_ = Phase::kActing;
  std::vector<std::function<Status(int)>> actions;
  for (const Job& job : jobs_) {
    log::Info("changing a GPU", {{"gpu", job.gpu}, {"what", job.what}});
    actions.push_back(job.act);
  }
  // Nothing waits for the thread, because it can hang for ever.
  std::thread([this, actions, lock = files_.lock_fd(), loop = deps_.loop.poster(),
               uses_driver = deps_.machine.CountAsOpen()]() mutable {
    std::vector<Status> results;
    for (const auto& act : actions) results.push_back(act(lock));
    uses_driver.reset();
    loop.Post([this, results] {
      results_ = results;
      phase_ = Phase::kVerifying;
      deps_.machine.Suspend(true);  // a session from after the deadline is outdated
      deps_.changed();
    });
  }).detach();
}

void Maintenance::WatchOtherRound() {
  std::optional<Round> round = files_.Current();
  if (phase_ == Phase::kKeepingClosed && (!round || round->id != round_.id)) {
    deps_.machine.Suspend(true);  // a session from after the deadline is outdated
    phase_ = Phase::kCatchingUp;
  }
  // The next round waits until we know what the last one has changed.
  if (!round || phase_ == Phase::kCatchingUp) return;
  phase_ = Phase::kKeepingClosed;
  round_ = *std::move(round);
  deps_.machine.Suspend(deps_.clock.Now() < round_.deadline);
}

bool Maintenance::Checked() const {
  return std::ranges::all_of(round_.changes, [this](const Round::Change& change) {
    return deps_.machine.Checked(change.gpu);
  });
}

void Maintenance::Fail(const Error& why) {
  results_.assign(jobs_.size(), why);
  End();
}

void Maintenance::End() {
  for (std::size_t i = 0; i < results_.size(); ++i) jobs_[i].done(results_[i]);
  results_.clear();
  jobs_.clear();
  round_ = {};
  phase_ = Phase::kIdle;
  files_.Unlock();
  deps_.machine.Suspend(false);
  deps_.changed();
}

void Maintenance::AddRoundConditions(std::vector<Condition>& to) const {
  for (const Round::Change& change : round_.changes) {
    Condition condition{.reason = Reason::kMaintenance,
                        .message = change.what + " is under way",
                        .next_step = "none: it ends when the GPU has been checked",
                        .cause = Cause::kTransition,
                        .remedy = Remedy::kWait};
    if (deps_.machine.session().released()) {
      condition.next_step = "run `ndp resume`, so that the GPU can be checked";
    } else if (deps_.clock.Now() >= round_.deadline) {
      condition.message = change.what + " does not end";
      condition.next_step = "look for NVRM messages in the kernel log; drain and reboot the node";
      condition.cause = Cause::kFault;
      condition.remedy = Remedy::kReboot;
    }
    AddForTargets(std::move(condition), change.gpu, change.targets, to);
  }
}

void Maintenance::WakeAt(MonoTime time) { wake_at_ = std::min(wake_at_.value_or(time), time); }

}  // namespace ndp::maintenance
