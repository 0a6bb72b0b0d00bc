// Decides which GPUs are reset: those of `ndp reset`, and those of health.recovery.autoReset. Loop
// thread only.
#pragma once

#include <functional>
#include <map>
#include <string>
#include <vector>

#include "maintenance/maintenance.h"
#include "maintenance/reset_steps.h"
#include "os/part_context.h"

namespace ndp::maintenance {

struct ResetInputs {
  const config::Settings& settings;
  const resources::Resources& resources;
  const ledger::Ledger& ledger;
  // Whether the configuration creates the MIG devices of this GPU again after a reset.
  std::function<bool(const inventory::Gpu&)> restores_mig;
};

struct ResetProgress {
  ResetState state = ResetState::kNone;
  std::string message;  // for people
};

// `name`: an index, a UUID or a PCI address.
Result<const inventory::Gpu*> FindGpuToReset(const inventory::MachineState& machine,
                                             const std::string& name);

class Resets {
 public:
  struct Deps : os::PartContext {
    health::Machine& machine;
    const Conditions& conditions;
    const Maintenance& maintenance;
  };
  Resets(Deps deps, const config::Settings& settings);
  Resets(const Resets&) = delete;
  Resets& operator=(const Resets&) = delete;

  // Adds the resets that are wanted now, and what is wrong with others.
  void Update(const ResetInputs& in, std::vector<Job>& jobs, std::vector<Condition>& conditions);

  // Does nothing if a reset of the GPU waits or runs.
  Status Request(const ResetInputs& in, const inventory::Gpu& gpu);
  // Ends a reset that waits, or the warning about one that has failed.
  Status Cancel(const inventory::Gpu& gpu);
  Result<ResetProgress> Progress(const inventory::Gpu& gpu) const;
  // The dry run.
  void Plan(const ResetInputs& in, const inventory::Gpu& gpu, const ledger::PodNames& names,
            std::function<void(const ResetPlan&)> done) const;

 private:
  // The worst fault that blocks the GPU; null if there is none.
  const Condition* FaultOf(const std::string& uuid) const;
  // Why a reset is wrong. The first one has only what also ends a reset that waits.
  Status CheckGpu(const inventory::Gpu& gpu) const;
  Status CheckRequest(const ResetInputs& in, const inventory::Gpu& gpu) const;
  Status CheckAutomatic(const ResetInputs& in, const inventory::Gpu& gpu,
                        const ResetRecord& record) const;
  bool IsDue(const ResetInputs& in, const inventory::Gpu& gpu, const ResetRecord& record) const;

  ResetSteps StepsOf(const ResetInputs& in, const inventory::Gpu& gpu, const std::string& id) const;
  Status CheckAfterReset(const std::string& uuid) const;
  Job JobOf(const ResetSteps& steps);
  void Finish(const ResetSteps& steps, const Status& result, Duration waited = {});
  // Puts right what a reset has left that was killed or has failed.
  void CleanUp(const ResetSteps& steps, bool has_worked);
  void AddConditions(const std::string& uuid, const ResetRecord& record,
                     std::vector<Condition>& to) const;

  Deps deps_;
  const RoundFiles rounds_;
  const ResetFile file_;
  std::map<std::string, MonoTime> told_;          // the resets that the machine knows, by UUID
  std::map<std::string, MonoTime> next_cleanup_;  // by the UUID and the id of the record
  struct Pause {
    Duration length{};
    MonoTime until{};
  };
  std::map<std::string, Pause> pauses_;  // by UUID: after an automatic reset has failed
  // By UUID: results that wait for the lock of the file.
  std::map<std::string, os::EventLoop::Handle> finishing_;
  std::string write_error_;
  MonoTime paused_until_{};  // after that error
};

}  // namespace ndp::maintenance
