// `mps-control-daemon`: runs an MPS control daemon for each resource that the configuration shares
// by MPS. Works the resources out as the plugin does. Loop thread only.
//
// Scan() looks at the GPUs and gives every Daemon what it should be. It runs at the start, when the
// configuration has changed, when a control daemon must be started again, when a GPU begins or
// ceases to wait for a holder, and from time to time.
#pragma once

#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "config/load.h"
#include "inventory/machine_state.h"
#include "mps/daemon.h"
#include "mps/spec.h"
#include "mps/status_files.h"
#include "nvml/query_worker.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/file_watch.h"
#include "os/unique_fd.h"

namespace ndp::mps {

// UUIDs.
struct ModePlan {
  std::set<std::string> exclusive;  // the GPUs that should have the exclusive compute mode
  std::set<std::string> waiting;    // those of them that keep the default mode for a holder
  // Time-sliced GPUs in the default mode. New pods can run there beside the last clients of MPS.
  std::set<std::string> time_sliced;
};

struct ScanResult {
  inventory::MachineState machine;
  std::vector<Spec> specs;
  MpsPrograms programs;
  ModePlan modes;
  std::string mode_error;  // why a compute mode could not be set. MPS works without it
};

class Supervisor {
 public:
  struct Deps {
    os::EventLoop& loop;
    const Clock& clock;
    const config::Inputs& inputs;  // the configuration can be loaded again from these
  };
  Supervisor(config::Loaded loaded, Deps deps);
  Supervisor(const Supervisor&) = delete;
  Supervisor& operator=(const Supervisor&) = delete;

  // Stops the loop when the program has ended, after a signal.
  void Start();

 private:
  enum class Wait { kNone, kForResume, kForMaintenance };

  void WatchExpectedGpus();
  void Lock();
  void Reload(const std::string& why);
  Daemon::Times Times() const;
  // Whether a scan may begin. If not, Scan is called again later.
  bool TakeTurn(const config::Settings& settings, const std::vector<SpecGpu>& in_use);
  void Scan();
  void ScanUnlessStalled();
  // Scans at once if a server has failed to start, or has started after that.
  void UpdateComputeModes();
  void WatchHolders();
  // Scans if the set of waiting GPUs has changed.
  void FollowHolders();
  void OnScan(const Result<ScanResult>& found);
  std::vector<Condition> NodeProblems() const;
  void RequestPublish();
  // Tells the plugin how the resources are, and ends the program when there is nothing more to do.
  void Publish();
  void Stop();

  Deps deps_;
  config::Loaded loaded_;
  const std::filesystem::path root_;
  Conditions conditions_;
  std::optional<os::FileLock> lock_;
  std::map<std::string, std::unique_ptr<Daemon>> daemons_;  // by resource
  std::set<std::string> without_server_;  // resources whose last server did not start

  nvml::QueryWorker worker_;
  inventory::MachineState machine_;   // of the last scan
  ModePlan modes_;                    // of the last scan
  std::optional<os::UniqueFd> turn_;  // while a scan has the driver open
  Wait wait_ = Wait::kNone;
  os::EventLoop::Handle turn_timer_;
  bool scanning_ = false;
  bool scan_again_ = false;
  bool scanned_ = false;
  bool publish_requested_ = false;
  bool stopping_ = false;
  os::EventLoop::Handle retry_;
  std::string config_error_, scan_error_, mode_error_;
  bool idle_ = false;  // no resource is shared by MPS

  os::DirectoryWatcher directories_;
  std::unique_ptr<os::FileWatch> config_watch_, gpus_watch_;
  std::unique_ptr<os::DirectoryWatch> holders_watch_;
  os::EventLoop::Handle holders_timer_;
  std::vector<os::EventLoop::Handle> signals_;
};

}  // namespace ndp::mps
