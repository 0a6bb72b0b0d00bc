// Keeps the GPUs in the configured MIG layout, by jobs for Maintenance. Loop thread only.
//
// Each update plans from what the driver shows now. So a boot, a reset and an interrupted change
// need no code of their own.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "maintenance/maintenance.h"
#include "maintenance/mig_files.h"
#include "maintenance/mig_plan.h"
#include "maintenance/mig_record.h"
#include "maintenance/reset_file.h"
#include "os/file_watch.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::maintenance {

class MigLayouts {
 public:
  struct Deps : os::PartContext {
    const health::Machine& machine;
    const Maintenance& maintenance;
  };
  MigLayouts(Deps deps, const config::Settings& settings)
      : deps_(std::move(deps)),
        record_(deps_, {.plugins = settings.plugin.socket_dir}),
        resets_file_(store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root)) {}
  MigLayouts(const MigLayouts&) = delete;
  MigLayouts& operator=(const MigLayouts&) = delete;

  // Adds its jobs and conditions.
  void Update(const resources::Inputs& in, const ledger::Ledger& ledger, std::vector<Job>& jobs,
              std::vector<Condition>& conditions);
  // What these settings would do, for `ndp config diff`.
  Result<MigPlan> Preview(const config::Settings& settings, const inventory::MachineState& machine,
                          const ledger::Ledger& ledger) const;

  // Not set while no layout is wanted, or NVIDIA's manager is in charge.
  const std::optional<report::MigLayoutReport>& status() const { return status_; }
  // After a boot the kubelet fails pods whose devices are not Healthy in its first list.
  bool delays_first_list() const { return delays_first_list_; }
  // An error if the configuration is so wrong that a rollout should stop.
  Status Ready() const;
  // Whether the GPU would get its MIG devices back after a reset.
  bool Restores(const std::string& gpu) const { return managed_.contains(gpu); }

 private:
  struct Pass;  // one update
  struct Failure {
    std::string why;
    bool mode_pending = false;  // then it ends with the new mode
    Duration pause{};
    MonoTime retry_at{};
  };

  void Choose(const config::Settings& settings);
  void Follow(Pass& pass);
  Result<MigPlan> PlanChoice(const Pass& pass);
  // Returns the plan for the last layout that worked, or one without GPUs.
  MigPlan Refuse(const Error& why, Pass& pass);
  const GpuPlan* ChooseTrial(const MigPlan& plan, const Pass& pass) const;
  void AddUnplanned(const MigPlan& plan, Pass& pass) const;
  void UndoTrials(Pass& pass);
  void AddGpu(const GpuPlan& plan, std::string obstacle, Pass& pass);
  Job JobFor(const GpuPlan& plan, const config::Settings& settings);
  void CreateNodes(const inventory::Gpu& gpu, Pass& pass);
  void RememberPlaces(const MigPlan& plan, Pass& pass);
  void TrackDivided(Pass& pass);
  void WithholdDivided(Pass& pass);
  std::string What() const { return "the change to the MIG layout " + followed_; }

  Deps deps_;
  config::Mig watched_;
  std::vector<std::unique_ptr<os::FileWatch>> watches_;
  MigChoice choice_;
  MonoTime next_choice_{};
  std::string followed_;   // the name of the choice, or of the layout that replaces it
  std::string not_ready_;  // why
  MigRecord record_;
  const ResetFile resets_file_;
  MigMemory memory_;
  std::optional<store::StoredFile> places_file_;  // from the first layout on
  bool warned_of_nodes_ = false;
  std::map<std::string, Failure> failures_;  // by UUID
  std::set<std::string> trials_;  // GPUs that are in MIG mode only to list their profiles
  std::set<std::string> managed_;
  std::optional<Error> trial_refusal_;  // so that no trial is repeated for the same layout

  std::optional<report::MigLayoutReport> status_;
  std::optional<MonoTime> started_;  // when there were GPUs for the first time
  bool delays_first_list_ = false;
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::maintenance
