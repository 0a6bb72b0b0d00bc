// The one way in which ndp changes a GPU: block it, wait until it is free, act, verify. Loop thread
// only.
//
// Each update passes in all jobs that are wanted now. When no other GPU plugin runs, those whose
// devices are free run together in a round:
//
//   prepare   take the node's lock, and close the driver
//   act       on a thread of its own
//   verify    open the driver, scan and probe; only then are the devices offered again
//
// An instance that sees the round of another one withholds its devices and keeps the driver closed.
//
// Nothing here outlives the process. The owner of a job finds out what a killed instance has left.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "health/machine.h"
#include "instances/instances.h"
#include "ledger/ledger.h"
#include "maintenance/round_files.h"
#include "os/part_context.h"

namespace ndp::maintenance {

struct Job {
  // The same in each update for the same work. A job that is no longer passed in is cancelled,
  // unless `act` has begun.
  std::string id;
  std::string gpu;  // UUID. Of several jobs for one GPU, a round takes the first that is free
  // What must be free, and is Unhealthy meanwhile: the GPU, some of its MIG devices, or nothing.
  std::vector<Target> targets;
  // For its condition while it waits. In a round the reason is Reason::kMaintenance.
  Reason reason;
  std::string what;  // "the reset"; " waits for …" or " is under way" follows
  std::string next_step;
  // Runs on another thread and may block. No instance has the driver open; driver::ScanOnce opens
  // it. A child process that inherits `lock_fd` keeps the round going if this process is killed.
  std::function<Status(int lock_fd)> act;
  // Gets the result of `act` when the machine's state and conditions are those after it, or why the
  // round could not begin. The targets are still blocked. If the job is passed in again, it runs
  // again, so pause after a failure.
  std::function<void(const Status&)> done;
};

// The pods that hold one of the targets, for people: "pod a/b", "pods a/b, a/c". Empty if none.
std::string HoldersOf(const std::vector<Target>& targets, const ledger::Ledger& ledger,
                      const ledger::PodNames& names);
bool HoldersAreKnown(const std::string& gpu, const ledger::Ledger& ledger);
// One for each target. Without targets, one for the GPU that does not block.
void AddForTargets(Condition condition, const std::string& gpu, const std::vector<Target>& targets,
                   std::vector<Condition>& to);

class Maintenance {
 public:
  struct Deps : os::PartContext {
    health::Machine& machine;
    // See frontend::FrontEnd::WithheldFrom.
    std::function<std::optional<MonoTime>(const std::set<std::string>& uuids, MonoTime blocked)>
        admissions_end;
    const instances::Instances& instances;  // new in each update
  };
  Maintenance(Deps deps, const std::filesystem::path& socket_directory);
  Maintenance(const Maintenance&) = delete;
  Maintenance& operator=(const Maintenance&) = delete;

  // Call it before the machine starts: another instance may need the driver closed.
  void Start();
  // Returns the conditions for the source "maintenance". `watchdog`: health.watchdog.
  std::vector<Condition> Update(const std::vector<Job>& jobs, const ledger::Ledger& ledger,
                                const ledger::PodNames& names, Duration watchdog);

  // Whether this instance or another one has a round. The machine's state may be outdated then.
  bool in_round() const { return phase_ != Phase::kIdle; }
  // Whether the program should not end now. During a release, the check is left to the next one.
  bool acting() const {
    return phase_ == Phase::kActing ||
           (phase_ == Phase::kVerifying && !deps_.machine.session().released());
  }
  bool others_run() const { return deps_.instances.AnotherGpuPluginRuns(); }
  bool waits_for_pods() const { return waits_for_pods_; }

 private:
  enum class Phase {
    kIdle,
    kPreparing,
    kActing,
    kVerifying,
    kKeepingClosed,  // during the round of another instance
    kCatchingUp,     // that round is over, and we scan
  };

  // What the job waits for, for people. Empty if it can run.
  std::string Obstacle(const Job& job, const ledger::Ledger& ledger, const ledger::PodNames& names);
  bool AdmissionsAreOver(const std::vector<Target>& targets, MonoTime blocked);
  void Begin(std::vector<Job> jobs, Duration watchdog);
  void Prepare(const std::vector<Job>& wanted, const ledger::Ledger& ledger);
  void Act();
  void WatchOtherRound();
  bool Checked() const;
  void Fail(const Error& why);
  void End();
  void AddRoundConditions(std::vector<Condition>& to) const;
  void WakeAt(MonoTime time);

  Deps deps_;
  RoundFiles files_;
  std::unique_ptr<os::DirectoryWatch> watch_;
  std::map<std::string, MonoTime> blocked_since_;  // by the id of the job
  bool waits_for_pods_ = false;
  bool alone_ = true;
  MonoTime others_admit_until_{};  // another plugin may have offered the devices until it ended

  Phase phase_ = Phase::kIdle;
  Round round_;
  MonoTime close_by_{};          // the driver, for our own round
  std::vector<Job> jobs_;        // of our own round
  std::vector<Status> results_;  // in their order

  std::optional<MonoTime> wake_at_;
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::maintenance
