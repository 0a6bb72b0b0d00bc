#include "observe/observer.h"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <memory>
#include <ranges>
#include <utility>
#include <vector>

#include "base/log.h"
#include "driver/roots.h"
#include "health/machine.h"
#include "health/xid.h"
#include "ledger/describe.h"
#include "ledger/device_conditions.h"
#include "ledger/ledger.h"
#include "mps/status_files.h"
#include "observe/history.h"
#include "observe/observation.h"
#include "os/memory.h"
#include "os/part_context.h"
#include "os/process.h"
#include "report/json.h"
#include "resources/inputs.h"
#include "status/dcgm_metrics.h"
#include "status/gauges.h"
#include "status/http_server.h"
#include "status/machine_report.h"
#include "status/recent_changes.h"
#include "status/summary.h"
#include "status/use_gauges.h"

namespace ndp::observe {
namespace {

// The answers of all GPUs to one poll share an update.
constexpr Duration kUpdateDelay = std::chrono::milliseconds(20);

// Copies only what an observer uses, so a setting that is added later has no effect here.
config::Settings ObserverSettings(const config::Settings& given) {
  config::Settings used;
  used.common.config_file = given.common.config_file;
  used.common.strict_config = given.common.strict_config;
  used.common.device_discovery_strategy = given.common.device_discovery_strategy;
  used.common.driver_root_ctr_path = given.common.driver_root_ctr_path;
  used.common.host_root = given.common.host_root;
  used.plugin.rescan_interval = given.plugin.rescan_interval;
  used.cluster.node_name = given.cluster.node_name;
  used.devices = given.devices;
  used.web = given.web;
  used.log = given.log;
  used.health = given.health;
  used.health.state_file.clear();
  used.health.recovery.auto_reset = false;
  used.health.degraded.leftover_memory = config::Reaction::kIgnore;
  return used;
}

Result<config::Loaded> LoadForObserver(config::Inputs inputs) {
  inputs.file_only = true;  // so that the plugin's file is valid without options such as --mps-root
  NDP_TRY(config::Loaded loaded, config::Load(inputs));
  const std::filesystem::path web = loaded.settings.web.listen_address.unix_path;
  std::error_code ignored;
  if (std::filesystem::equivalent(web.parent_path(), loaded.settings.plugin.socket_dir, ignored)) {
    return Error(Code::kInvalidArgument,
                 fmt::format("--listen-address: {} is in the kubelet's directory: expected another "
                             "path, or a port such as :9440",
                             web.string()));
  }
  log::Init(loaded.settings.log);
  for (const std::string& warning : loaded.warnings) log::Warning(warning);
  const auto given = config::NotDefault(loaded);
  loaded.settings = ObserverSettings(loaded.settings);
  const auto used = config::NotDefault(loaded);
  for (const auto& setting : given) {
    if (std::ranges::count(used, setting) > 0) continue;
    log::Info("setting ignored by the observer", {{"setting", setting.first}});
    loaded.origins[setting.first] = {};
  }
  return loaded;
}

// The other plugin decides on names and sharing. So all devices form one resource without a name,
// which no MIG strategy or compute mode of MPS can contradict.
resources::Resources ObservedDevices(const inventory::MachineState& machine) {
  resources::Resource all;
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (!gpu.excluded.empty()) continue;
    if (gpu.mig.empty()) all.devices.push_back({.uuid = gpu.uuid, .gpu_uuid = gpu.uuid});
    for (const inventory::MigDevice& mig : gpu.mig) {
      all.devices.push_back({.uuid = mig.uuid,
                             .gpu_uuid = gpu.uuid,
                             .gpu_instance = mig.gpu_instance,
                             .compute_instance = mig.compute_instance});
    }
  }
  return {.resources = {std::move(all)}};
}

class Observer {
 public:
  Observer(os::EventLoop& loop, config::Loaded loaded, std::string version)
      : loop_(loop), loaded_(std::move(loaded)), version_(std::move(version)) {}

  // Returns only if the status port cannot be opened.
  Error Run() {
    std::unique_ptr<status::HttpServer> web;
    if (!settings().web.listen_address.off()) {
      NDP_TRY(web,
              status::HttpServer::Open(loop_, settings().web.listen_address,
                                       {.live = [](const std::function<void()>& done) { done(); },
                                        .ready = [this] { return Ready(); },
                                        .metrics = [this] { return MetricsText(); },
                                        .status = [this] { return StatusJson(); },
                                        .page = [this] { return Report(); }}));
    }
    for (const auto& [name, value] : config::NotDefault(loaded_)) {
      changed_settings_.push_back({name, value, loaded_.origins.at(name).Text()});
    }
    metrics_.AddGauge("ndp_observer", "1 if this is `ndp observe`, and not the plugin.").Set(1);
    std::vector<os::EventLoop::Handle> handles;
    for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
      handles.push_back(loop_.OnSignal(signal, [this] { loop_.Stop(); }));
    }
    handles.push_back(os::ReapOrphans(loop_));
    handles.push_back(loop_.After(std::chrono::seconds(1), [] { os::TrimHeap(); }));
    log::Info("starting as an observer", {{"version", version_}});
    machine_.SetOnXid([this](const health::SeenXid& seen) { RememberXid(seen); });
    machine_.LookUpMigOnce();
    machine_.Start();
    loop_.Run();
    web.reset();
    std::fflush(nullptr);
    ::_exit(exit_code_);  // without destructors, because threads may hang in the driver
  }

 private:
  const config::Settings& settings() const { return loaded_.settings; }

  void RequestUpdate() {
    if (!update_timer_) update_timer_ = loop_.After(kUpdateDelay, [this] { Update(); });
  }

  void Update() {
    update_timer_.Cancel();
    const auto state = machine_.state();
    if (state == nullptr) return;
    const resources::PodDevices no_pods;
    const resources::Resources devices = ObservedDevices(*state);
    const resources::Inputs in{settings(), state, no_pods, devices, conditions_};
    machine_.Report(unedited_);
    std::vector<Condition> found;
    for (const Condition& each : std::views::join(std::views::values(unedited_.all()))) {
      found.push_back(each);
    }
    access_ = FindAccess(*state, found);
    conditions_.Report(ConditionSource::kGpu, ObservedConditions(found, *state, access_));
    conditions_.Report(ConditionSource::kDevices, ledger::FindDeviceConditions(in, mps_status_));
    ledger_ = ledger::BuildLedger(in, /*pods_known=*/false);
    const report::NodeReport node = Report();
    changes_.Update(node);
    history_.OnConditions(node.conditions, clock_.Wall());
    ExitIfDriverIsStale(*state);
  }

  void RememberXid(const health::SeenXid& seen) {
    const auto state = machine_.state();
    const inventory::Gpu* gpu = state == nullptr ? nullptr : state->FindUuid(seen.gpu);
    const std::string_view meaning = health::XidMeaning(seen.xid);
    history_.OnXid(
        {.gpu = seen.gpu,
         .index = gpu == nullptr ? std::nullopt : std::optional(gpu->index),
         .reason = Reason::Xid(seen.xid),
         .message = fmt::format("XID {}{}{}", seen.xid, meaning.empty() ? "" : ": ", meaning),
         .blocks = seen.is_fault,
         .count = seen.count},
        clock_.Wall());
  }

  ObserverAccess FindAccess(const inventory::MachineState& state,
                            const std::vector<Condition>& found) const {
    ObserverAccess now{
        .driver_hangs = machine_.driver_is_late() || !machine_.DriverSilence().empty(),
        .driver_error = machine_.driver_error_code()};
    for (const inventory::Gpu& gpu : state.gpus) {
      const bool fails = std::ranges::any_of(found, [&gpu](const Condition& each) {
        return each.target.gpu == gpu.uuid && each.reason != Reason::kNoPermission &&
               MayComeFromLostAccess(each);
      });
      // Such conditions outlast their cause until the GPU has passed its probes.
      const bool was_denied = access_.denied.contains(gpu.uuid);
      if (DriverDenies(gpu, state) || (fails && (was_denied || CannotOpen(gpu, state)))) {
        now.denied.insert(gpu.uuid);
      }
    }
    return now;
  }

  bool DriverDenies(const inventory::Gpu& gpu, const inventory::MachineState& state) const {
    const auto unread =
        std::ranges::find(state.unreadable, gpu.index, &inventory::UnreadableGpu::index);
    if (unread != state.unreadable.end()) return unread->denied;
    const auto use = machine_.UseOf(gpu.uuid);
    // In MIG mode, some queries are refused although the GPU is accessible.
    return use && !gpu.mig_enabled() &&
           std::ranges::any_of(use->sample.failures, &nvml::Failure::denied);
  }

  // NVML omits a GPU whose device node it cannot open. access() checks the device cgroup too, and
  // unlike open() it never waits for the driver.
  bool CannotOpen(const inventory::Gpu& gpu, const inventory::MachineState& state) const {
    const os::HostFs host(settings().common.host_root);
    if (!host.Exists("/sys/bus/pci/devices/" + gpu.pci_bus_id)) return false;
    const os::HostFs devices = driver::DevicesRoot(settings().common);
    return std::ranges::any_of(gpu.device_nodes, [&](const std::string& node) {
      return !state.device_nodes.contains(node) ||
             (::access(devices.Path(node).c_str(), R_OK | W_OK) != 0 && errno != ENOENT);
    });
  }

  void ExitIfDriverIsStale(const inventory::MachineState& state) {
    // NVIDIA's runtime may start no container beside a lost GPU, and the finding would be gone.
    if (!settings().health.exit_on_stale_injection ||
        std::ranges::any_of(state.unreadable, &inventory::UnreadableGpu::lost)) {
      return;
    }
    const std::string stale = machine_.StaleDriver();
    if (stale.empty()) return;
    log::Error("driver lost; exiting so that a new container gets it", {{"why", stale}});
    exit_code_ = EXIT_FAILURE;
    loop_.Stop();
  }

  Status Ready() const {
    if (!changes_.started()) {
      return Error(Code::kUnavailable, "the first scan of the GPUs is not done");
    }
    for (const Condition& each : conditions_.Of(ConditionSource::kGpu)) {
      if (each.reason != Reason::kDriverUnavailable) continue;
      return Error(Code::kUnavailable, each.message + ". Next step: " + each.next_step);
    }
    return {};
  }

  report::NodeReport Report() const {
    report::NodeReport node = ledger::Describe(ledger_, conditions_, {});
    status::DescribeMachine(machine_, ledger_, {}, node);
    MarkAsObserved(node);
    node.node_name = settings().cluster.node_name;
    node.version = version_;
    node.time = FormatWallTime(clock_.Wall());
    node.changed_settings = changed_settings_;
    node.recent_changes = changes_.list();
    node.summary = status::Summary(node);
    return node;
  }

  doc::Value StatusJson() const {
    doc::Value json = report::ToJson(Report());
    report::AddHistory(history_.At(clock_.Wall()), json);
    return json;
  }

  std::string MetricsText() {
    const report::NodeReport node = Report();
    status::UpdateGauges(node, metrics_);
    status::UpdateUseGauges(node, metrics_);
    if (!settings().web.dcgm_metrics) return metrics_.Text();
    return metrics_.Text() + status::DcgmMetricsText(node, machine_, node.node_name, {});
  }

  os::EventLoop& loop_;
  const config::Loaded loaded_;
  const std::string version_;
  std::vector<report::ChangedSetting> changed_settings_;
  int exit_code_ = EXIT_SUCCESS;
  os::EventLoop::Handle update_timer_;

  SystemClock clock_;
  metrics::Registry metrics_;
  os::DirectoryWatcher directories_{loop_};
  const os::PartContext context_{loop_, clock_, directories_, metrics_,
                                 [this] { RequestUpdate(); }};
  health::Machine machine_{context_, settings()};
  mps::StatusReader mps_status_{context_};
  Conditions unedited_{clock_, /*logs=*/false};
  Conditions conditions_{clock_};
  ObserverAccess access_;
  ledger::Ledger ledger_;
  status::RecentChanges changes_;
  HistoryKeeper history_{clock_.Wall()};
};

}  // namespace

Error RunObserver(const config::Inputs& inputs, const std::string& version) {
  NDP_TRY(config::Loaded loaded, LoadForObserver(inputs));
  NDP_TRY(const auto loop, os::EventLoop::Create());
  return Observer(*loop, std::move(loaded), version).Run();
}

}  // namespace ndp::observe
