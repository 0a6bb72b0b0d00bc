// The life of the configuration: loads it again when it changes, checks it against the machine,
// falls back to the last accepted one, and saves it. Loop thread only.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "app/file_state.h"
#include "app/findings.h"
#include "app/verdict.h"
#include "base/conditions.h"
#include "base/result.h"
#include "config/load.h"
#include "inventory/machine_state.h"
#include "os/file_watch.h"
#include "os/part_context.h"
#include "resources/resources.h"
#include "store/stored_file.h"

namespace ndp::app {

class LiveConfig {
 public:
  struct Deps : os::PartContext {
    const Conditions& conditions;
    const config::Inputs& inputs;
    std::function<std::shared_ptr<const inventory::MachineState>()> machine;  // null before a scan
    // Gives the next configuration to the other parts. An error refuses it.
    std::function<Status(const config::Loaded& next)> apply;
    // See Inspector.
    std::function<Verdict(const config::Loaded& next, const config::Loaded& present,
                          const std::optional<Lack>& last)>
        compare;
    std::function<Sight()> sight;
  };
  LiveConfig(config::Loaded loaded, Deps deps);
  LiveConfig(const LiveConfig&) = delete;
  LiveConfig& operator=(const LiveConfig&) = delete;

  void Watch();
  void Reload(const std::string& why);
  // Reloads if the driver or its device nodes have appeared in another directory.
  void FollowDriver();
  // Call it when the node may have changed. A file that was refused or has waited may work now, and
  // one that was accepted with little to see may not.
  void JudgeAgain();
  // Brings resources() up to date with the machine. True if they were built again.
  bool BuildResources();
  // See resources::CompareMigLayouts. True if resources() have changed.
  bool CompareMigLayouts();
  // Saves the text of an accepted file for the next start.
  void Save();

  // What another file would give. An error if a reload would refuse it.
  struct Preview {
    config::Loaded loaded;
    std::optional<resources::Resources> resources;  // nullopt: the GPUs are not known yet
    Verdict verdict = {};                           // never kLacks
  };
  Result<Preview> Try(const std::string& file, const std::string& text) const;
  // The same in a new pod, to which the chart gives these variables.
  Result<Preview> TryInNewPod(const std::string& file, const std::string& text,
                              std::map<std::string, std::string> variables) const;
  Result<Preview> TryPresent() const;

  const config::Loaded& loaded() const { return loaded_; }
  const config::Settings& settings() const { return loaded_.settings; }
  const resources::Resources& resources() const { return resources_; }
  // What resources() are made of.
  const std::shared_ptr<const inventory::MachineState>& built_for() const { return built_for_; }
  // Why the configuration in use does not fit the machine; empty if it fits.
  const std::string& misfit() const { return misfit_; }
  // Whether a file that is refused or waits has a MIG layout. Its verdict needs the MIG setups.
  bool holds_mig_layout() const { return file_.is_held() && newest_has_layout_; }
  // An error while an earlier configuration is used, so that the rollout of an invalid file stops.
  Status Ready() const;
  std::vector<Condition> conditions() const;

 private:
  // Uses this configuration if it fits the machine. The caller updates `file_`.
  Status TakeOver(config::Loaded next);
  // What a configuration would offer on this machine; nullopt if the GPUs are not known yet. An
  // error if it does not fit.
  Result<std::optional<resources::Resources>> ResourcesWith(const config::Loaded& next,
                                                            bool is_new) const;
  // Uses the last accepted configuration, because the present one does not fit the machine (`why`).
  // If that fails too, the error has both reasons.
  Status UseSaved(const Error& why);
  // Reads the file. If no directory has the driver now, the present ones stay.
  Result<config::Loaded> Load(const config::Inputs& inputs) const;
  Result<Preview> PreviewOf(config::Loaded next, Verdict verdict) const;
  Verdict VerdictOn(const config::Loaded& next) const;
  // Uses the newest file if it works.
  FileCheck Consider(config::Loaded next);
  void TryHeldAgain();
  // Goes back to the earlier configuration, if only that one gives pods their GPUs.
  void CompareWithEarlier();

  const Deps deps_;
  config::Loaded loaded_;
  resources::Resources resources_;
  std::shared_ptr<const inventory::MachineState> built_for_;
  bool mps_installed_ = true;
  FileState file_;
  bool newest_has_layout_ = loaded_.settings.mig.on();
  // How far the configuration in use has come.
  enum class Stage {
    kNew,       // it has never fitted this machine, so it is wrong if it does not fit
    kAccepted,  // if it does not fit any more, the machine has changed
    kSaved,     // the same, and Save() has nothing new to write
  };
  Stage stage_ = Stage::kNew;
  std::string misfit_;
  // The configuration before the present one, until a verdict on that change has seen everything.
  struct Earlier {
    std::optional<config::Loaded> loaded;
    bool is_saved_file = false;  // of an earlier process; it is loaded when it is needed
    Sight seen;
  };
  std::optional<Earlier> earlier_ = Earlier{.is_saved_file = true};
  store::StoredFile saved_;
  std::unique_ptr<os::FileWatch> watch_;
};

}  // namespace ndp::app
