// The parts of the program, and the update that takes every change through them in a fixed order.
// Loop thread only.
//
// Parts do not call each other. If something has changed, a part asks for an update. All changes of
// one turn of the loop become one update, and at most one list for each resource.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "app/journal.h"
#include "app/live_config.h"
#include "base/clock.h"
#include "base/conditions.h"
#include "base/metrics.h"
#include "base/result.h"
#include "cdi/cdi_files.h"
#include "cdi/driver_access.h"
#include "compat/fences_file.h"
#include "compat/views.h"
#include "config/load.h"
#include "deviceplugin/device_plugin.h"
#include "doc/value.h"
#include "health/machine.h"
#include "instances/instances.h"
#include "labels/labels.h"
#include "ledger/ledger.h"
#include "maintenance/maintenance.h"
#include "maintenance/mig_layouts.h"
#include "maintenance/resets.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/part_context.h"
#include "resources/inputs.h"
#include "resources/pod_devices_reader.h"
#include "status/control_socket.h"
#include "status/http_server.h"
#include "status/recent_changes.h"

namespace ndp::app {

// In place of an exit status: the program starts again, in the same process.
inline constexpr int kStartAgain = -1;

class App {
 public:
  struct Deps {
    os::EventLoop& loop;
    const Clock& clock;
    const config::Inputs& inputs;  // the configuration can be loaded again from these
    std::string version;
  };
  App(config::Loaded loaded, Deps deps);
  App(const App&) = delete;
  App& operator=(const App&) = delete;

  // Everything else happens on the loop. Stops the loop when the program must end.
  void Start();
  void Stop(int code);
  // Stops with kStartAgain, but not while a GPU is being changed.
  void StartAgain();
  int exit_code() const { return exit_code_; }
  const config::Settings& settings() const { return config_.settings(); }
  os::DirectoryWatcher& directories() { return directories_; }

  // For HostService.
  // Whether a kubelet that starts now gets the GPUs, or what a booting node may still bring.
  Status Started() const;
  void Reload(const std::string& why) { config_.Reload(why); }
  void Ping(const std::function<void()>& done) { device_plugin_.Ping(done); }
  Result<std::unique_ptr<status::HttpServer>> OpenWeb(const config::ListenAddress& at);

 private:
  void RequestUpdate();
  void Update();
  void UpdateDevices();
  // Gives a new configuration to the parts, unless its listen address cannot be used.
  Status Apply(const config::Loaded& next);
  // For the source "program".
  std::vector<Condition> ProgramConditions() const;
  // Whether only a new start of the program can help.
  bool MustEnd() const;
  void Poll();
  bool SocketDirectoryIsDeleted() const;
  Status Ready() const;

  // app_status.cc. Anyone may read the HTTP port, but only the node the control socket and
  // node.json.
  enum class Audience { kNetwork, kNode };
  report::NodeReport Report(Audience audience, bool with_ids = false);
  doc::Value StatusJson(Audience audience);
  std::string MetricsText();
  // Takes longer than a report, so it is done once for each configuration.
  void SetChangedSettings(const config::Loaded& loaded);
  // Adds to the recent changes, and writes node.json.
  void RecordStatus();

  // app_maintenance.cc. Builds the ledger again if it blocks or frees devices.
  void UpdateMaintenance(const resources::Inputs& in);
  // An error while the first device list waits for the MIG layout.
  Status MigIsSetUp() const;
  maintenance::ResetInputs ResetInputs() const;
  // Answers, unless it returns an error.
  Status OnResetRequest(const status::ControlRequest& request,
                        const status::ControlServer::Answer& answer);

  // app_agent.cc: what `ndp-kube agent` tells the cluster about this node.
  void UpdateLabels();
  void WriteNodeFile(const report::NodeReport& node);

  // app_control.cc: the status server and the requests of operators.
  // If the new address cannot be used, the old one stays in use.
  Status MoveWeb(const config::ListenAddress& to);
  void OpenControlSocket();
  void OnRequest(const status::ControlRequest& request,
                 const status::ControlServer::Answer& answer);
  void Release(std::optional<Duration> for_time, const status::ControlServer::Answer& answer);

  // app_diff.cc: what another configuration file would change. A MIG plan may need a scan first.
  void RequestDiff(const status::ControlRequest& file, const status::ControlServer::Answer& answer);
  void AnswerDiffs(bool at_once);
  Result<doc::Value> DiffConfig(const status::ControlRequest& file) const;

  bool update_requested_ = false;
  bool start_again_wanted_ = false;
  bool stopping_ = false;
  int exit_code_ = 0;

  Deps deps_;
  metrics::Registry metrics_;
  Conditions conditions_;
  os::DirectoryWatcher directories_;
  const os::PartContext context_{deps_.loop, deps_.clock, directories_, metrics_,
                                 [this] { RequestUpdate(); }};
  std::unique_ptr<os::DirectoryWatch> spares_watch_;
  LiveConfig config_;
  instances::Instances instances_{settings().plugin.socket_dir};  // new in each update
  std::vector<report::ChangedSetting> changed_settings_;
  health::Machine machine_;
  compat::FencesFile fences_file_;
  compat::HealthChanges health_changes_;
  resources::PodDevicesReader pod_devices_;
  cdi::CdiFiles cdi_files_;
  cdi::DriverAccessFinder driver_access_finder_;
  cdi::DriverAccess driver_access_;
  std::string toolkit_version_;
  ledger::Ledger ledger_;
  deviceplugin::DevicePlugin device_plugin_;
  maintenance::Maintenance maintenance_;
  maintenance::Resets resets_;
  std::vector<Condition> maintenance_conditions_;  // as last reported
  maintenance::MigLayouts mig_layouts_;
  status::RecentChanges changes_;
  Journal journal_{settings()};
  std::unique_ptr<status::HttpServer> web_;
  std::unique_ptr<status::ControlServer> control_;
  std::string web_error_;  // why there is no status server
  std::string control_error_;
  std::vector<std::pair<status::ControlRequest, status::ControlServer::Answer>> diffs_;
  os::EventLoop::Handle diff_timer_;

  labels::Labels labels_;
  bool labels_outdated_ = false;  // the resources are newer
  labels::HostFacts host_facts_;
  std::shared_ptr<const inventory::MachineState> host_facts_for_;
  std::string node_file_error_;  // why node.json could not be written

  std::vector<os::EventLoop::Handle> signals_;
  os::EventLoop::Handle poll_timer_;
  os::EventLoop::Handle stop_timer_;    // set while a signal waits for the change of a GPU
  os::EventLoop::Handle record_timer_;  // set while the last update is not recorded
};

}  // namespace ndp::app
