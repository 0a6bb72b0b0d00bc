// Changes the GPUs of a real node: gathers the facts, takes the step of step.h, and carries out its
// actions. It decides nothing. Loop thread only.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "health/machine.h"
#include "instances/instances.h"
#include "maintenance/node_tools.h"
#include "maintenance/step.h"
#include "os/file_watch.h"
#include "os/part_context.h"
#include "store/stored_file.h"

namespace ndp::maintenance {

struct MaintenanceInputs {
  const config::Settings& settings;
  const resources::Resources& resources;
  const ledger::Ledger& ledger;
  const ledger::PodNames& names;
  const cdi::DriverAccess* access = nullptr;  // null in a dry run
};

// What other settings would do to MIG.
struct MigPreview {
  MigPlan plan;
  // What the change would wait for, apart from pods, for people: the UUIDs of the GPUs by the text.
  // A text without GPUs is about the node.
  std::map<std::string, std::set<std::string>> obstacles;
};

class Maintenance {
 public:
  struct Deps : os::PartContext {
    health::Machine& machine;
    const Conditions& conditions;
    // See apis::Apis::WithheldFrom.
    std::function<std::optional<MonoTime>(const std::set<std::string>& uuids, MonoTime blocked)>
        withheld_from;
    const instances::Instances& instances;  // new in each update
  };
  Maintenance(Deps deps, const config::Settings& settings);
  Maintenance(const Maintenance&) = delete;
  Maintenance& operator=(const Maintenance&) = delete;

  // Call it before the machine starts: another instance may need the driver closed.
  void Start();
  // Returns the conditions for the source "maintenance".
  std::vector<Condition> Update(const MaintenanceInputs& in);

  const MigLayouts& layouts() const { return state_.layouts; }
  bool in_round() const { return state_.rounds.in_round(); }
  bool acting() const { return state_.rounds.acting(deps_.machine.session().released()); }
  bool waits_for_pods() const { return state_.rounds.waits_for_pods(); }

  // For `ndp reset`; see reset_steps.h.
  Status Request(const MaintenanceInputs& in, const inventory::Gpu& gpu);
  Status Cancel(const std::string& uuid);
  Result<ResetProgress> Progress(const inventory::Gpu& gpu) const;
  // The dry run.
  void Plan(const MaintenanceInputs& in, const inventory::Gpu& gpu,
            std::function<void(const ResetPlan&)> done) const;
  // For `ndp config diff`: takes the step of the layouts with the new settings, on a copy.
  Result<MigPreview> Preview(const MaintenanceInputs& in) const;

 private:
  MigRecord LoadRecord();
  void ReadChoice(const config::Settings& settings);
  Facts Gather(const MaintenanceInputs& in, const MigChoice& choice) const;
  NodeTools ToolsFor(const MaintenanceInputs& in, const std::string& uuid, int lock_fd = -1) const;
  void Carry(const MaintenanceInputs& in, const Actions& actions);
  void ScanPrograms(const MaintenanceInputs& in);
  void CreateNode(const config::Common& common, const std::string& node);
  void Store(const Reset& reset, const Status& result, Duration waited = {});
  void Restore(const Reset& reset, NodeTools tools);
  void Run(const Job& job, NodeTools tools);

  Deps deps_;
  RoundFiles round_files_;
  const ResetFile resets_file_;
  std::optional<store::StoredFile> kept_resets_;  // the same file, from the first reset on
  store::StoredFile record_file_;
  std::optional<store::StoredFile> places_file_;  // from the first layout on
  State state_;

  config::Mig watched_;
  MigChoice choice_;
  MonoTime next_choice_{};
  ProgramScan programs_;
  bool scans_programs_ = false;
  // The sessions that jobs have open.
  const std::shared_ptr<std::atomic<int>> job_sessions_ = std::make_shared<std::atomic<int>>();
  log::RateLimit warnings_{deps_.clock};

  std::unique_ptr<os::DirectoryWatch> round_watch_;
  std::vector<std::unique_ptr<os::FileWatch>> choice_watches_;
  std::map<std::string, os::EventLoop::Handle> storing_;  // by UUID; they wait for the file's lock
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::maintenance
