#include "app/app.h"

#include <sys/stat.h>

#include <csignal>
#include <cstdlib>
#include <utility>

#include "app/spare_files.h"
#include "base/log.h"
#include "deviceplugin/kubelet_client.h"
#include "ledger/device_conditions.h"

namespace ndp::app {
namespace {

// The poll finds changes that cause no event.
constexpr Duration kPoll = std::chrono::seconds(20);
// Recording the status takes longer than the rest of an update, and one fault causes several
// updates. The delay lets them share one recording.
constexpr Duration kRecordDelay = std::chrono::milliseconds(20);

}  // namespace

App::App(config::Loaded loaded, Deps deps)
    : deps_(std::move(deps)),
      conditions_(deps_.clock),
      directories_(deps_.loop),
      config_(std::move(loaded), {context_, deps_.inputs, [this] { return machine_.state(); },
                                  [this](const config::Loaded& next) { return Apply(next); }}),
      machine_(context_, settings()),
      fences_file_({context_, machine_}),
      pod_devices_(
          deps_.loop,
          [this](auto answer) {
            deviceplugin::ListPodDevices(settings().plugin.socket_dir, std::move(answer));
          },
          [this] { device_plugin_.RepeatList(); }, context_.changed),
      cdi_files_(context_),
      device_plugin_(context_, instances_),
      maintenance_({context_, machine_,
                    std::bind_front(&deviceplugin::DevicePlugin::AdmissionsEnd, &device_plugin_),
                    instances_},
                   settings().plugin.socket_dir),
      resets_({context_, machine_, conditions_, maintenance_}, settings()),
      mig_layouts_({context_, machine_, maintenance_}) {}

void App::Start() {
  for (const int signal : {SIGHUP, SIGTERM, SIGINT, SIGQUIT}) {
    signals_.push_back(deps_.loop.OnSignal(signal, [this, signal] {
      if (signal != SIGHUP) {
        log::Info("stopping", {{"signal", signal}});
        if (maintenance_.acting() && !stop_timer_) {
          stop_timer_ =
              deps_.loop.After(settings().health.watchdog, [this] { Stop(EXIT_SUCCESS); });
          return log::Info("finishing the change of a GPU first; a second signal stops at once");
        }
        return Stop(EXIT_SUCCESS);
      }
      config_.Reload("SIGHUP");
      machine_.Refresh("SIGHUP");
    }));
  }
  if (const Status web = MoveWeb(settings().web.listen_address); !web.ok()) {
    log::Error(web.error().message());
    if (config_.loaded().origins.at("listen-address").source != config::Source::kFile)
      return Stop(EXIT_FAILURE);
    web_error_ = web.error().message();  // tried again by Poll
  }
  const std::string& sockets = settings().plugin.socket_dir;
  spares_watch_ =
      directories_.Watch(sockets, [sockets](os::DirectoryChange change, std::string_view name) {
        if (change == os::DirectoryChange::kVanished) return;
        if (name.empty() || HasSpare(name)) UpdateSpares(sockets);
      });
  deviceplugin::RemoveDeadSockets(sockets);
  cdi_files_.set_another_serves(instances_.AnotherGpuPluginRuns());
  poll_timer_ = deps_.loop.Every(kPoll, [this] { Poll(); });
  maintenance_.Start();
  const WallTime now = deps_.clock.Wall();
  if (const auto release = journal_.LoadRelease(now)) {
    log::Warning("the driver is still released; `ndp resume` ends that");
    machine_.StartReleased(release->since,
                           release->until ? std::optional(*release->until - now) : std::nullopt);
  } else {
    machine_.Start();
  }
  SetChangedSettings(config_.loaded());
  config_.Watch();
  RequestUpdate();
}

void App::RequestUpdate() {
  if (std::exchange(update_requested_, true)) return;
  deps_.loop.Post([this] { Update(); });
}

void App::Update() {
  update_requested_ = false;
  if (stopping_) return;
  if (stop_timer_ && !maintenance_.acting()) return Stop(EXIT_SUCCESS);
  if (start_again_wanted_ && !maintenance_.acting()) return Stop(kStartAgain);
  instances_ = instances::Instances(settings().plugin.socket_dir);
  UpdateDevices();
  if (stopping_) return;
  // These can wait until the kubelet has its lists.
  UpdateLabels();
  OpenControlSocket();
  AnswerDiffs(/*at_once=*/false);
  config_.Save();
  conditions_.Report(ConditionSource::kProgram, ProgramConditions());
  // Before the GPUs have been checked, faults would seem to have ended.
  if (machine_.state() == nullptr || record_timer_) return;
  // The first record is the state at the start, with which later ones are compared.
  if (!changes_.started()) return RecordStatus();
  record_timer_ = deps_.loop.After(kRecordDelay, [this] { RecordStatus(); });
}

void App::UpdateDevices() {
  // No list before the GPUs have been scanned and checked.
  if (machine_.state() == nullptr) return;
  conditions_.Report(ConditionSource::kFencesFile,
                     fences_file_.Update(settings().deprecated.fences_file));
  machine_.Report(conditions_);
  if (MustEnd()) return Stop(EXIT_FAILURE);
  if (config_.BuildResources()) {
    labels_outdated_ = true;
    conditions_.Report(ConditionSource::kResources, config_.resources().conditions);
  }
  if (!config_.misfit().empty() && settings().common.fail_on_init_error &&
      device_plugin_.servers().empty()) {
    log::Error("the configuration does not fit this node", {{"why", config_.misfit()}});
    return Stop(EXIT_FAILURE);
  }
  const resources::Inputs in{.settings = settings(),
                             .machine = machine_.state(),
                             .pods = pod_devices_.Read(settings().plugin.socket_dir),
                             .resources = config_.resources(),
                             .conditions = conditions_};
  conditions_.Report(ConditionSource::kPods, pod_devices_.conditions());
  const cdi::Names* names = cdi_files_.Update(in);
  driver_access_ = driver_access_finder_.Update(in);
  conditions_.Report(ConditionSource::kDevices, ledger::FindDeviceConditions(in));
  conditions_.Report(ConditionSource::kKubelet, device_plugin_.FindOtherPlugins(in));
  if (names != nullptr) device_plugin_.CheckStoredAnswers(in, *names, driver_access_);
  ledger_ = ledger::BuildLedger(in, pod_devices_.known());
  // No source after this one may block devices.
  UpdateMaintenance(in);
  // CDI files must be complete before a list contains their devices.
  if (names == nullptr) return;
  if (device_plugin_.servers().empty() && !MigIsSetUp().ok()) return;
  device_plugin_.Update(in, ledger_, *names, driver_access_);
  pod_devices_.AskWhile(device_plugin_.waits_for_pods() || maintenance_.waits_for_pods());
}

Status App::Apply(const config::Loaded& next) {
  const config::ListenAddress& address = next.settings.web.listen_address;
  const bool moved = address != settings().web.listen_address;
  // An address that could not be used before either is not a reason to refuse the configuration.
  if (const Status web = MoveWeb(address); !web.ok() && moved) return web.error();
  SetChangedSettings(next);
  log::Init(next.settings.log);
  machine_.Configure(next.settings);
  return {};
}

std::vector<Condition> App::ProgramConditions() const {
  std::vector<Condition> conditions = config_.conditions();
  if (!web_error_.empty()) {
    conditions.push_back({.reason = Reason::kListenFailed,
                          .message = web_error_,
                          .next_step = "free the address, or change --listen-address"});
  }
  if (!control_error_.empty()) {
    conditions.push_back(
        {.reason = Reason::kNoControlSocket,
         .message = "commands such as `ndp status` cannot reach this instance: " + control_error_,
         .next_step = "make the kubelet's device-plugins directory writable"});
  }
  if (!node_file_error_.empty()) {
    conditions.push_back(
        {.reason = Reason::kNodeFileNotWritten,
         .message = "the cluster gets no labels or events from this node: " + node_file_error_,
         .next_step = "make the directory --agent-dir writable, or leave the option out"});
  }
  if (!directories_.trouble().empty()) {
    conditions.push_back(
        {.reason = Reason::kDirectoriesPolled,
         .message = "directories cannot be watched, only polled: " + directories_.trouble(),
         .next_step = "raise fs.inotify.max_user_instances and max_user_watches"});
  }
  return conditions;
}

bool App::MustEnd() const {
  const std::string& error = machine_.driver_error();
  if (!error.empty() && settings().common.fail_on_init_error &&
      machine_.state()->platform == inventory::Platform::kUnknown) {
    log::Error("no usable NVIDIA driver (--fail-on-init-error is set)", {{"why", error}});
    return true;
  }
  if (!settings().health.exit_on_stale_injection) return false;
  const std::string stale = machine_.StaleDriver();
  if (stale.empty()) return false;
  log::Error(
      "the driver files in this container are outdated; exiting, so that a new container gets the "
      "present ones (--exit-on-stale-injection)",
      {{"why", stale}});
  return true;
}

void App::Poll() {
  if (!web_error_.empty() && MoveWeb(settings().web.listen_address).ok()) {
    log::Info("the status server has started");
  }
  if (SocketDirectoryIsDeleted()) {
    log::Error(
        "the kubelet's directory was deleted on the host, and this container still has the old "
        "one; exiting, so that a new container gets the new one",
        {{"directory", settings().plugin.socket_dir}});
    return Stop(EXIT_FAILURE);
  }
  device_plugin_.Poll();
  RequestUpdate();
}

// A mount of a deleted directory stays empty for ever.
bool App::SocketDirectoryIsDeleted() const {
  struct stat directory{};
  return stat(settings().plugin.socket_dir.c_str(), &directory) == 0 && directory.st_nlink == 0;
}

void App::Stop(int code) {
  if (exit_code_ == kStartAgain) exit_code_ = code;  // a signal must not be lost
  if (std::exchange(stopping_, true)) return;
  machine_.SaveHealth();
  if (record_timer_) RecordStatus();
  device_plugin_.Stop();
  UpdateSpares(settings().plugin.socket_dir);
  web_.reset();
  control_.reset();
  exit_code_ = code;
  deps_.loop.Stop();
}

void App::StartAgain() {
  start_again_wanted_ = true;
  RequestUpdate();
}

Status App::Started() const {
  for (const auto& [source, conditions] : conditions_.all()) {
    for (const Condition& each : conditions) {
      if (each.reason == Reason::kDriverUnavailable ||
          (each.blocks && each.reason.properties().usual_at_boot)) {
        return Error(Code::kUnavailable, each.message);
      }
    }
  }
  // Also if there are servers: while the driver was away, they listed the devices that pods hold.
  NDP_TRY(MigIsSetUp());
  if (config_.built_for() == nullptr ||
      (device_plugin_.servers().empty() && !config_.resources().resources.empty())) {
    return Error(Code::kUnavailable, "checking the GPUs");
  }
  return {};
}

Status App::Ready() const {
  NDP_TRY(config_.Ready());
  if (device_plugin_.servers().empty()) NDP_TRY(MigIsSetUp());
  return device_plugin_.Ready();
}

}  // namespace ndp::app
