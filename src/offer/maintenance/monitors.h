// Decides what happens to a job if monitoring or another program has its GPU open. Pure.
//
// Such a job does not begin. With --pause-monitors, the agent is asked to pause the monitors once
// nothing else is in the way, and the job waits until they have gone. That request is a condition,
// so it ends with this process.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "maintenance/facts.h"
#include "maintenance/gpu_programs.h"
#include "maintenance/rounds.h"

namespace ndp::maintenance {

bool PausesMonitors(const config::Settings& settings);
// For dry runs: "pause monitoring by the node's labels …".
std::string PauseText();

// The programs that had the GPU open at the last scan, apart from those of the pods that use it.
GpuPrograms ProgramsOn(const std::string& uuid, const Facts& facts);

struct Hindrance {
  enum class Kind : std::uint8_t {
    kNone,     // or one that may go soon
    kUnknown,  // until /proc has been read
    kLasting,  // the job would fail
  };
  Kind kind = Kind::kNone;
  std::string why = {}, next_step = {};  // with kLasting, for people
};

class Monitors {
 public:
  // The owner of a job asks this in each step, and leaves the job out if it would fail.
  Hindrance Check(const Job& job, const Facts& facts);
  // After the owners and before Rounds. Sets Job::waits, and begins or ends the pause.
  void Step(const Facts& facts, const Rounds& rounds, std::vector<Job>& jobs, Actions& actions);
  // Returns whether the job should run again, because a monitor that we cannot see may be ending.
  // Its failure does not count then.
  bool OnDone(const Facts& facts, const Job& job, const Status& result);
  // A person has asked for a change, so a pause is worth another try.
  void StartOver() { given_up_.clear(); }

 private:
  struct Watch {                    // of a job
    MonoTime since{};               // an earlier scan is stale
    bool awaits_only_pods = false;  // and the last scan found no other process
    bool checked = false;           // in this step
    bool withholds = false;         // its devices have been blocked for it
    std::optional<MonoTime> hindered_since = {};
  };
  struct Attempt {  // to free a GPU
    MonoTime since{};
    MonoTime try_at{};  // if the monitors cannot be seen, or may be harmless
  };
  struct GivenUp {
    MonoTime until{};
    Duration length{};
    std::set<std::string> stayed = {};  // the names of programs and pods
  };

  bool AwaitsScan(const Job& job, const Facts& facts) const;
  bool HasGivenUp(const std::string& gpu, const Openers& openers, MonoTime now) const;
  bool MayPause(const Job& job, const Openers& openers, const Facts& facts) const;
  void GiveUp(const std::string& gpu, const Openers& openers, MonoTime now);
  // Sets job.waits. Returns whether the job needs the pause now.
  bool StepJob(const Facts& facts, const Rounds& rounds, Job& job);
  void StepPause(const Facts& facts, bool needed, Actions& actions);
  void AskForScan(const Facts& facts, Actions& actions) const;

  std::map<std::string, Watch> watches_;     // by the id of the job
  std::map<std::string, Attempt> attempts_;  // by UUID; only during a pause
  std::map<std::string, GivenUp> given_up_;  // by UUID
  std::optional<MonoTime> paused_since_;
  MonoTime paused_until_{};
  bool devices_changed_ = false;  // since the last step
};

}  // namespace ndp::maintenance
