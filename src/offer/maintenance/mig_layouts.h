// Keeps the GPUs in the configured MIG layout, by jobs for Rounds. Pure.
//
// Each step plans from what the driver shows now. So a boot, a reset and an interrupted change
// need no code of their own.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "cdi/delivery.h"
#include "maintenance/facts.h"
#include "maintenance/monitors.h"
#include "maintenance/rounds.h"

namespace ndp::maintenance {

// An error if the plan creates only devices whose shares would be withheld for their memoryLimit.
Status CheckMemoryLimits(const MigPlan& plan, const config::Settings& settings,
                         const inventory::MachineState& machine);

// An error if a GPU leaves MIG mode between `now` and `after`, and all shares would then be
// withheld for their memoryLimit.
Status CheckLimitsOfWholeGpus(const config::Settings& settings, const inventory::MachineState& now,
                              const inventory::MachineState& after, const cdi::Delivery& delivery,
                              config::Api api);

class MigLayouts {
 public:
  explicit MigLayouts(MigRecord record)
      : record_(std::move(record)), unsaved_(record_.name.empty() && !record_.divided.empty()) {}

  // Returns the jobs that are wanted now.
  std::vector<Job> Step(const Facts& facts, const Rounds& rounds, Monitors& monitors,
                        Actions& actions);
  void OnDone(const Facts& facts, const GpuPlan& plan, const Status& acted);
  // Returns whether that is news.
  bool OnNodeCreated(const std::string& node, bool created);
  // The settings, the file of layouts or the labels have changed.
  void StartOver();

  const MigRecord& record() const { return record_; }
  const MigMemory& memory() const { return memory_; }
  void set_places(MigPlaces places) { memory_.places = std::move(places); }

  // Not set while no layout is wanted, or NVIDIA's manager is in charge.
  const std::optional<report::MigLayoutReport>& status() const { return status_; }
  // After a boot the kubelet fails pods whose devices are not Healthy in its first list.
  bool delays_first_list() const { return delays_first_list_; }
  // An error if the configuration is so wrong that a rollout should stop.
  Status Ready() const;
  // Whether the GPU would get its MIG devices back after a reset.
  bool Restores(const std::string& gpu) const { return managed_.contains(gpu); }

 private:
  struct Pass;  // one step
  struct Failure {
    std::string why;
    bool mode_pending = false;       // then it ends with the new mode
    std::optional<Openers> openers;  // set if the GPU was in use
    Duration pause{};
    MonoTime retry_at{};
  };

  void Follow(Pass& pass);
  Result<MigPlan> PlanChoice(const Pass& pass);
  // Returns the plan for the last layout that worked, or one without GPUs.
  MigPlan Refuse(const Error& why, Pass& pass);
  const GpuPlan* ChooseTrial(const MigPlan& plan, const Pass& pass) const;
  void AddUnplanned(const MigPlan& plan, Pass& pass) const;
  void UndoTrials(Pass& pass);
  void AddGpu(const GpuPlan& plan, std::string obstacle, Pass& pass);
  static void AddFailure(const GpuPlan& plan, const Failure& failure, Pass& pass);
  Job JobFor(const GpuPlan& plan, const Pass& pass) const;
  void CreateNodes(const inventory::Gpu& gpu, Pass& pass) const;
  void RememberPlaces(const MigPlan& plan, Pass& pass);
  void TrackDivided(Pass& pass);
  void WithholdDivided(Pass& pass);

  std::string not_ready_;  // why
  MigRecord record_;
  bool unsaved_;
  MigMemory memory_;
  std::set<std::string> failed_nodes_;       // that could not be created
  std::map<std::string, Failure> failures_;  // by UUID
  std::set<std::string> trials_;  // GPUs that are in MIG mode only to list their profiles
  std::set<std::string> managed_;
  std::optional<Error> trial_refusal_;  // so that no trial is repeated for the same layout

  std::optional<report::MigLayoutReport> status_;
  std::optional<MonoTime> started_;  // when there were GPUs for the first time
  bool delays_first_list_ = false;
  bool waited_for_others_ = false;
};

}  // namespace ndp::maintenance
