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

#include "base/clock.h"
#include "base/conditions.h"
#include "base/metrics.h"
#include "base/result.h"
#include "cdi/cdi_files.h"
#include "cdi/driver_access.h"
#include "config/load.h"
#include "deviceplugin/device_plugin.h"
#include "doc/value.h"
#include "labels/labels.h"
#include "machine/machine.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file_watch.h"
#include "resources/inputs.h"
#include "resources/pod_devices_reader.h"
#include "status/control_socket.h"
#include "status/http_server.h"
#include "status/status_document.h"

namespace ndp::app {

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
  int exit_code() const { return exit_code_; }

 private:
  const config::Settings& settings() const { return loaded_.settings; }

  void RequestUpdate();
  void Update();
  void UpdateDevices();
  void BuildResources();
  // Adds to the recent changes, and writes node.json.
  void RecordStatus();
  // Whether only a new start of the program can help.
  bool MustEnd() const;
  void Poll();
  bool SocketDirectoryIsDeleted() const;
  void Stop(int code);
  Status Ready() const;
  doc::Value CurrentStatus(bool details);
  status::StatusInputs StatusInputs() const;

  // app_agent.cc: what `ndp-kube agent` tells the cluster about this node.
  void UpdateLabels();
  void WriteNodeFile(const doc::Value& status);

  // app_config.cc: how the configuration changes.
  void WatchConfig();
  void Reload(const std::string& why);
  // Uses this configuration if it fits the machine.
  Status TakeOver(config::Loaded next);
  // What a configuration would offer on this machine; nullopt if the GPUs are not known yet. An
  // error if it does not fit.
  Result<std::optional<resources::Resources>> ResourcesWith(const config::Loaded& next,
                                                            bool is_new) const;
  // Uses the last accepted configuration, because the present one does not fit the machine (`why`).
  // If that fails too, the error has both reasons.
  Status UseSavedConfig(const Error& why);
  void SaveConfig();
  // For the source "program".
  std::vector<Condition> ProgramConditions() const;

  // app_control.cc: the status server and the requests of operators.
  Result<std::unique_ptr<status::HttpServer>> OpenWeb(const config::ListenAddress& at);
  // If the new address cannot be used, the old one stays in use.
  Status MoveWeb(const config::ListenAddress& to);
  void OpenControlSocket();
  void OnRequest(const status::ControlRequest& request,
                 const status::ControlServer::Answer& answer);
  // What another configuration file would change.
  Result<doc::Value> DiffConfig(const status::ControlRequest& file) const;

  bool update_requested_ = false;
  bool stopping_ = false;
  int exit_code_ = 0;

  config::Loaded loaded_;
  doc::Value changed_settings_ = status::ChangedSettings(loaded_);
  Deps deps_;
  metrics::Registry metrics_;
  Conditions conditions_;
  os::DirectoryWatcher directories_;
  machine::Machine machine_;
  resources::PodDevicesReader pod_devices_;
  resources::Resources resources_;
  cdi::CdiFiles cdi_files_;
  cdi::DriverAccessFinder driver_access_finder_;
  cdi::DriverAccess driver_access_;
  std::string toolkit_version_;
  deviceplugin::DevicePlugin device_plugin_;
  status::RecentChanges changes_;
  std::unique_ptr<status::HttpServer> web_;
  std::unique_ptr<status::ControlServer> control_;
  std::string control_error_;

  labels::Labels labels_;
  bool labels_outdated_ = false;  // resources_ are newer
  labels::HostFacts host_facts_;
  std::shared_ptr<const machine::MachineState> host_facts_for_;
  std::string node_file_error_;  // why node.json could not be written

  std::shared_ptr<const machine::MachineState> built_for_;  // what resources_ are made of
  bool mps_installed_ = true;
  std::string config_error_ = loaded_.file_error;  // why the newest configuration is not in use
  std::string misfit_;                             // why the one in use does not fit the machine
  std::string web_error_;                          // why there is no status server
  // True until the configuration has fitted this machine once. If it does not fit now, it is wrong.
  // If it does not fit later, the machine has changed.
  bool config_is_new_ = loaded_.file_error.empty();
  bool config_to_save_ = false;
  std::string save_error_;

  std::unique_ptr<os::FileWatch> config_watch_;
  std::vector<os::EventLoop::Handle> signals_;
  os::EventLoop::Handle poll_timer_;
  os::EventLoop::Handle record_timer_;  // set while the last update is not recorded
};

}  // namespace ndp::app
