// Decides which GPUs are reset: those of `ndp reset`, and those of health.recovery.autoReset. Pure.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "maintenance/facts.h"
#include "maintenance/mig_layouts.h"
#include "maintenance/monitors.h"

namespace ndp::maintenance {

struct ResetProgress {
  ResetState state = ResetState::kNone;
  std::string message;  // for people
};

// `name`: an index, a UUID or a PCI address.
Result<const inventory::Gpu*> FindGpuToReset(const inventory::MachineState& machine,
                                             const std::string& name);
// Why `ndp reset` is refused.
Status CheckRequest(const Facts& facts, const inventory::Gpu& gpu);
// That, and what the reset would wait for. For people.
std::vector<std::string> ObstaclesToReset(const Facts& facts, const Rounds& rounds,
                                          const inventory::Gpu& gpu);
ResetProgress ProgressOf(const std::string& gpu, const ResetRecord& record,
                         const Conditions& conditions);

class Resets {
 public:
  explicit Resets(std::uint64_t first_id) : next_id_(first_id) {}

  // Returns the resets that are wanted now.
  std::vector<Job> Step(const Facts& facts, const MigLayouts& layouts, Monitors& monitors,
                        Actions& actions);
  void OnDone(const Facts& facts, const Reset& reset, const Status& result, Actions& actions);
  // In place of OnDone: the reset is wanted again, as if it had not run.
  void Repeat(Reset reset, const Status& result, Actions& actions);
  void OnStored(const std::string& gpu, const Status& stored, MonoTime now);
  // Returns whether it was the first try.
  bool OnRestored(const Reset& reset, const Status& restored, MonoTime now);

 private:
  bool IsDue(const Facts& facts, const inventory::Gpu& gpu, const ResetRecord& record) const;
  void WatchIdleRemap(const Facts& facts, const std::string& uuid, Actions& actions);
  // Unless something forbids it.
  void AddAutomatic(const Facts& facts, const inventory::Gpu& gpu, const ResetRecord& record,
                    const MigLayouts& layouts, Monitors& monitors, std::vector<Job>& jobs,
                    Actions& actions);
  // Unless a program would make it fail.
  void AddJob(const Facts& facts, Job job, Monitors& monitors, std::vector<Job>& jobs,
              Actions& actions);
  void Finish(const Reset& reset, const Status& result, Actions& actions);
  // Puts right what a reset has left that was killed or has failed.
  void CleanUp(const Facts& facts, const Reset& reset, const ResetRecord& record, Actions& actions);

  struct Pause {
    Duration length{};
    MonoTime until{};
  };
  struct Cleanup {
    MonoTime next{};
    bool tried = false;
    std::optional<Status> restored;  // until a step has seen it
  };
  std::uint64_t next_id_;
  std::map<std::string, MonoTime> told_;     // the resets that the machine knows, by UUID
  std::map<std::string, Cleanup> cleanups_;  // by the UUID and the id of the record
  std::map<std::string, Pause> pauses_;      // by UUID: after an automatic reset has failed
  std::map<std::string, MonoTime> idle_at_;  // by UUID: when a GPU with a pending remap is idle
  std::set<std::string> finishing_;          // GPUs whose result is not stored yet
  std::string write_error_;
  MonoTime paused_until_{};        // after that error
  std::set<std::string> waiting_;  // UUIDs, as the records last said
};

}  // namespace ndp::maintenance
