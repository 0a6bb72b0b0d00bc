// The one way in which ndp changes a GPU: block it, wait until it is free, act, verify. Pure.
//
// Each step passes in all jobs that are wanted now. When no other GPU plugin runs, those whose
// devices are free run in a round:
//
//   lock     take the node's lock
//   act      close the driver, and run one job after the other
//   verify   open the driver, scan and probe; only then are the devices offered again
//
// A job that hangs keeps its devices and the lock, and the rounds go on without it. An instance
// that sees the round of another one withholds its devices and keeps the driver closed.
//
// Nothing here outlives the process. The owner of a job finds out what a killed instance has left.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "maintenance/facts.h"

namespace ndp::maintenance {

// The pods that hold one of the targets, for people: "pod a/b", "pods a/b, a/c". Empty if none.
std::string HoldersOf(const std::vector<Target>& targets, const ledger::Ledger& ledger,
                      const ledger::PodNames& names);
bool HoldersAreKnown(const std::string& gpu, const ledger::Ledger& ledger);
// One for each target. Without targets, one for the GPU that does not block.
void AddForTargets(Condition condition, const std::string& gpu, const std::vector<Target>& targets,
                   std::vector<Condition>& to);

// What a job waits for.
struct Obstacle {
  enum class Kind { kHang, kPods, kOtherPlugin, kOther };
  std::string text;  // only for people: "for pod a/b"
  Kind kind = Kind::kOther;
};

class Rounds {
 public:
  explicit Rounds(std::uint64_t first_id) : next_id_(first_id) {}

  // Returns the jobs that have ended, with their results or why they could not begin. The machine
  // and the conditions are those after them, and their targets are still blocked. A job that is
  // passed in again runs again, so pause after a failure.
  std::vector<std::pair<Job, Status>> Step(const Facts& facts, const std::vector<Job>& jobs,
                                           Actions& actions);
  // Call it before the machine starts: another instance may need the driver closed. `last`: see
  // RoundFiles::Last.
  void Start(std::optional<Round> last, bool under_way, MonoTime now, Actions& actions);
  // kUnavailable: another instance has the lock.
  void OnPublished(const Status& result);
  void OnActed(const std::string& gpu, Status result);

  // Whether this instance or another one has a round. The machine's state may be outdated then.
  bool in_round() const { return phase_ != Phase::kIdle; }
  bool Changes(const std::string& gpu) const;
  // Whether the program should not end now. During a release, the check is left to the next one.
  bool acting(bool released) const;
  bool waits_for_pods() const { return waits_for_pods_; }
  // The call or job that hangs and keeps a job for this GPU waiting, for people. Empty if none.
  std::string HangInTheWay(const Facts& facts, const std::string& gpu,
                           bool needs_closed_driver) const;
  // All that the job would wait for, apart from a few seconds. Step and dry runs both ask this.
  // `alone`: no other GPU plugin runs.
  std::vector<Obstacle> Obstacles(const Job& job, const Facts& facts, bool alone) const;

 private:
  enum class Phase {
    kIdle,
    kLocking,
    kActing,
    kVerifying,
    kKeepingClosed,  // during the round of another instance
    kCatchingUp,     // that round is over, and we scan
  };
  enum class Stage { kQueued, kRunning, kHanging, kActed };
  struct Task {
    Job job;
    Stage stage = Stage::kQueued;
    Status result = {};
  };

  bool Has(Stage stage) const;
  void FollowOtherRound(const std::optional<Round>& round, MonoTime now, Actions& actions);
  // Not set if the job can run.
  std::optional<Obstacle> FirstObstacle(const Job& job, const Facts& facts, Actions& actions);
  bool AdmissionsAreOver(const Job& job, const Facts& facts, Actions& actions) const;
  void Begin(const std::vector<const Job*>& jobs, MonoTime now, Actions& actions);
  void Act(const Facts& facts, const std::vector<const Job*>& free, Actions& actions);
  void Verify(const Facts& facts, Actions& actions);
  std::vector<std::pair<Job, Status>> End(MonoTime now, Actions& actions);
  void Publish(MonoTime deadline, Actions& actions);
  bool Checked(const Facts& facts) const;
  bool IsUnderWay(const Job& job) const;
  void AddRoundConditions(const Facts& facts, std::vector<Condition>& to) const;

  std::uint64_t next_id_;
  std::map<std::string, MonoTime> blocked_since_;  // by the id of the job
  bool waits_for_pods_ = false;
  bool alone_ = true;
  MonoTime others_admit_until_{};  // another plugin may have offered the devices until it ended

  Phase phase_ = Phase::kIdle;
  std::vector<Task> tasks_;         // of our own round, and those of earlier ones that hang
  Round other_;                     // of another instance
  std::string id_;                  // of our own round
  MonoTime deadline_{};             // for what our own round waits for now
  std::optional<Round> unchecked_;  // that an earlier instance has left; until the first step
  bool lock_refused_ = false;
  bool returned_ = false;  // a job has acted since the driver was last closed
  bool stuck_ = false;     // a call that hangs keeps an old session open
};

}  // namespace ndp::maintenance
