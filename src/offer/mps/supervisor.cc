#include "mps/supervisor.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <csignal>
#include <iterator>
#include <utility>

#include "base/log.h"
#include "driver/platform.h"
#include "health/health_files.h"
#include "inventory/expected_gpus.h"
#include "inventory/selection.h"
#include "mps/compute_mode.h"
#include "mps/driver_turn.h"
#include "mps/holders_file.h"
#include "mps/status_files.h"
#include "nvml/driver_search.h"
#include "resources/build.h"
#include "store/table.h"

namespace ndp::mps {
namespace {

using namespace std::chrono_literals;
namespace fs = std::filesystem;

constexpr Duration kRetry = 10s;
// The end of a lock causes no event.
constexpr Duration kTurnPoll = 500ms;
// A kubelet that starts deletes several files, one by one.
constexpr Duration kHoldersSettle = 50ms;
constexpr const char* kReady = ".ready";

// `in_use`: the GPUs of the control daemons that run.
bool NeedsDriver(const config::Settings& settings, const fs::path& root,
                 const std::vector<SpecGpu>& in_use) {
  std::error_code ignored;
  return settings.sharing.strategy == config::SharingStrategy::kMps || !in_use.empty() ||
         fs::exists(root / kExclusiveGpus, ignored);
}

std::set<std::string> TimeSlicedDevices(const resources::Resources& resources) {
  std::set<std::string> uuids;
  for (const resources::Resource& resource : resources.resources) {
    for (const resources::Device& device : resource.devices) {
      if (device.shared() && !device.mps) uuids.insert(device.uuid);
    }
  }
  return uuids;
}

// Which control daemons there should be. Also sets the compute mode of their GPUs and of those
// `in_use` by control daemons that end later. The resources `without_server` get the default mode,
// in which a server can start beside a process that bypasses MPS. So does a GPU whose holder has no
// MPS pipe, and one that is now time-sliced. Blocks on the driver.
Result<ScanResult> ScanAndSetModes(const config::Settings& settings, const fs::path& root,
                                   const inventory::MachineState& before,
                                   std::vector<SpecGpu> in_use,
                                   const std::set<std::string>& without_server) {
  // An open driver would block a GPU reset.
  if (!NeedsDriver(settings, root, in_use)) return ScanResult{};
  NDP_TRY(driver::OneScan scan, driver::ScanOnce(settings.common));
  // As in the plugin, a missing GPU keeps its index and its place in a resource.
  ScanResult found{.machine = inventory::AsThePluginExpects(settings, before, scan.machine)};
  inventory::ApplySelection(settings.devices, found.machine);
  found.programs = FindPrograms(settings.common.driver_root_ctr_path);
  // Only the first scan decides: the kind of sharing must not change by itself under running pods.
  const bool installed =
      before.gpus.empty() ? !found.programs.control.empty() : ReadInstalled(root);
  NDP_TRY(WriteInstalled(root, installed));
  NDP_TRY(const resources::Resources resources,
          resources::Build(settings, found.machine, {.mps_installed = installed}));
  found.specs = SpecsOf(scan.machine, found.machine.gpus.size(), resources);
  const std::set<std::string> sliced = TimeSlicedDevices(resources);
  std::erase_if(in_use, [&sliced](const SpecGpu& gpu) { return sliced.contains(gpu.uuid); });
  for (const Spec& spec : found.specs) {
    if (without_server.contains(spec.resource)) continue;
    std::ranges::copy(spec.gpus, std::back_inserter(in_use));
  }
  for (const SpecGpu& gpu : in_use) found.modes.exclusive.insert(gpu.uuid);
  // After the scan, because a pod may have been admitted while a slow driver answered.
  found.modes.waiting = ReadWaitingGpus(settings, found.modes.exclusive);
  std::set<std::string> exclusive;
  for (const SpecGpu& gpu : in_use) {
    if (!found.modes.waiting.contains(gpu.uuid)) exclusive.insert(gpu.pci_bus_id);
  }
  // MPS works without it, so this is only a warning.
  if (const Status set = SetExclusive(*scan.driver, root / kExclusiveGpus, exclusive); !set.ok()) {
    found.mode_error = set.error().message();
  }
  for (const inventory::Gpu& gpu : found.machine.gpus) {
    if (sliced.contains(gpu.uuid) && !WasMadeExclusive(root, gpu.pci_bus_id))
      found.modes.time_sliced.insert(gpu.uuid);
  }
  return found;
}

// The plugin refuses a configuration that does not fit the machine. Both must keep the same one.
Status CheckFit(const config::Settings& settings, inventory::MachineState machine) {
  // The plugin saves only what it has accepted, and its view of the GPUs may be newer than ours.
  const bool is_accepted =
      fs::path(settings.common.config_file).filename() == store::RowOf(store::Id::kConfig).name;
  if (is_accepted || machine.gpus.empty()) return {};
  inventory::ApplySelection(settings.devices, machine);
  NDP_TRY(resources::Build(settings, machine,
                           {.loading = true,
                            .mps_installed = ReadInstalled(settings.plugin.mps_root_ctr_path),
                            .devices_change = settings.mig.on()}));
  return {};
}

}  // namespace

Supervisor::Supervisor(config::Loaded loaded, Deps deps)
    : deps_(deps),
      loaded_(std::move(loaded)),
      root_(loaded_.settings.plugin.mps_root_ctr_path),
      conditions_(deps_.clock),
      worker_(deps_.loop, deps_.clock, {.watchdog = loaded_.settings.health.watchdog},
              [this](const std::string&, bool hangs) {
                turn_.reset();  // a reset then fails and says why, instead of waiting for ever
                if (hangs) {
                  scan_error_ = "the driver does not answer";
                  return RequestPublish();
                }
                scanning_ = false;
                Scan();
              }),
      directories_(deps_.loop) {}

void Supervisor::Start() {
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
    signals_.push_back(deps_.loop.OnSignal(signal, [this] { Stop(); }));
  }
  signals_.push_back(deps_.loop.OnSignal(SIGHUP, [this] { Reload("SIGHUP"); }));
  if (const std::string& file = loaded_.settings.common.config_file; !file.empty()) {
    config_watch_ = std::make_unique<os::FileWatch>(
        deps_.loop, directories_, file, [this] { Reload("the configuration file has changed"); });
    // It may have changed after it was read and before it was watched.
    if (auto now = config::LoadDespiteMistakes(deps_.inputs); now.ok()) loaded_ = *std::move(now);
  }
  WatchExpectedGpus();
  WatchHolders();
  Lock();
}

void Supervisor::WatchHolders() {
  holders_watch_ = directories_.Watch(
      loaded_.settings.plugin.socket_dir, [this](os::DirectoryChange, std::string_view name) {
        if (holders_timer_ || !(name.empty() || AffectsWaitingGpus(name))) return;
        holders_timer_ = deps_.loop.After(kHoldersSettle, [this] { FollowHolders(); });
      });
}

void Supervisor::FollowHolders() {
  holders_timer_.Cancel();
  // A scan that is under way ends with this check, and one that has failed is retried.
  if (stopping_ || scanning_ || !scanned_) return;
  if (ReadWaitingGpus(loaded_.settings, modes_.exclusive) != modes_.waiting) ScanUnlessStalled();
}

void Supervisor::WatchExpectedGpus() {
  const fs::path file = inventory::GpusPath(loaded_.settings.health);
  gpus_watch_.reset();
  std::error_code ignored;
  if (!fs::is_directory(file.parent_path(), ignored)) return;  // this pod does not mount it
  gpus_watch_ = std::make_unique<os::FileWatch>(deps_.loop, directories_, file, [this] {
    if (lock_ && !stopping_) Scan();
  });
}

// Two instances would fight over the GPUs, for example while a DaemonSet is replaced.
void Supervisor::Lock() {
  auto lock = LockRoot(root_);
  if (lock.ok()) {
    lock_ = *std::move(lock);
    RequestPublish();
    return Scan();
  }
  conditions_.Report(ConditionSource::kMps,
                     {{.reason = Reason::kMpsNotReady,
                       .message = "cannot use the MPS directory yet: " + lock.error().message()}});
  retry_ = deps_.loop.After(1s, [this] { Lock(); });
}

void Supervisor::Reload(const std::string& why) {
  // The first file can come after the start. Take it as the plugin takes its first one.
  auto next =
      loaded_.text.empty() ? config::LoadDespiteMistakes(deps_.inputs) : config::Load(deps_.inputs);
  Status valid = next.ok() ? Status() : Status(next.error());
  if (next.ok() && next->text != loaded_.text) valid = CheckFit(next->settings, machine_);
  config_error_ = valid.ok() ? "" : valid.error().message();
  if (lock_) RequestPublish();
  if (!valid.ok()) return;
  log::Info("configuration loaded again", {{"why", why}});
  loaded_ = *std::move(next);
  log::Init(loaded_.settings.log);
  WatchExpectedGpus();
  for (auto& [resource, daemon] : daemons_) {
    daemon->set_times(Times());
    daemon->EndDelay();
  }
  if (lock_) Scan();
}

Daemon::Times Supervisor::Times() const {
  const config::Health& health = loaded_.settings.health;
  return {.check_interval = health.polling.interval, .longest_silence = health.watchdog};
}

bool Supervisor::TakeTurn(const config::Settings& settings, const std::vector<SpecGpu>& in_use) {
  Wait wait = Wait::kNone;
  if (NeedsDriver(settings, root_, in_use)) {
    // A release can last for days, and nobody else would give the compute modes back.
    if (!stopping_ && DriverIsReleased(settings, deps_.clock)) {
      wait = Wait::kForResume;
    } else if (turn_ = TakeDriverTurn(settings.plugin.socket_dir, deps_.clock); !turn_) {
      wait = Wait::kForMaintenance;
    }
  }
  if (std::exchange(wait_, wait) != wait) {
    if (wait != Wait::kNone) log::Info("waiting while the plugin keeps the driver closed");
    RequestPublish();
  }
  turn_timer_.Cancel();
  if (wait == Wait::kNone) return true;
  turn_timer_ = deps_.loop.After(kTurnPoll, [this] { Scan(); });
  return false;
}

void Supervisor::Scan() {
  if (scanning_) {
    scan_again_ = true;
    return;
  }
  std::vector<SpecGpu> in_use;
  for (const auto& [resource, daemon] : daemons_) {
    if (stopping_ || !daemon->running() || without_server_.contains(resource)) continue;
    std::ranges::copy(daemon->spec().gpus, std::back_inserter(in_use));
  }
  if (!scan_error_.empty()) {
    // A driver that is installed later can have another root. The watch brings a changed file.
    auto now = config::LoadDespiteMistakes(deps_.inputs);
    if (now.ok() && now->text == loaded_.text &&
        nvml::HasDriver(os::HostFs(now->settings.common.driver_root_ctr_path))) {
      loaded_ = *std::move(now);
    }
  }
  config::Settings settings = loaded_.settings;
  // Then no GPU keeps the mode, even if the program is killed because a client does not end.
  if (stopping_) settings.sharing = {};
  if (!TakeTurn(settings, in_use)) return;
  scanning_ = true;
  worker_.Run(
      "driver",
      [this, settings = std::move(settings), root = root_, before = machine_,
       in_use = std::move(in_use), without_server = without_server_]() -> nvml::Queries::Done {
        return [this, found = ScanAndSetModes(settings, root, before, in_use, without_server)] {
          OnScan(found);
        };
      });
}

// A scan asks every GPU, and one that is stalled would block the driver for all programs.
void Supervisor::ScanUnlessStalled() {
  if (health::HasStalledGpu(loaded_.settings)) return;
  retry_.Cancel();
  Scan();
}

void Supervisor::UpdateComputeModes() {
  std::set<std::string> failed;
  for (const auto& [resource, daemon] : daemons_) {
    if (daemon->server_did_not_start()) failed.insert(resource);
    if (failed.contains(resource) == without_server_.contains(resource)) continue;
    log::Info(failed.contains(resource)
                  ? "MPS server did not start; switching to the default compute mode"
                  : "MPS server is ready; switching to the exclusive compute mode",
              {{"resource", resource}});
  }
  if (failed == without_server_) return;
  without_server_ = std::move(failed);
  ScanUnlessStalled();
}

void Supervisor::OnScan(const Result<ScanResult>& found) {
  scanning_ = false;
  turn_.reset();
  if (std::exchange(scan_again_, false)) return Scan();
  scanned_ = found.ok() || stopping_;
  scan_error_ = found.ok() ? "" : found.error().message();
  if (!stopping_) {
    const Duration interval = loaded_.settings.plugin.rescan_interval;
    retry_ = found.ok() ? deps_.loop.Every(interval, [this] { ScanUnlessStalled(); })
                        : deps_.loop.After(std::min(interval, kRetry), [this] { Scan(); });
  }
  if (!found.ok()) return RequestPublish();
  mode_error_ = found->mode_error;
  if (found->modes.waiting != modes_.waiting && !found->modes.waiting.empty()) {
    log::Info("keeping the default compute mode for pods without MPS",
              {{"gpus", fmt::format("{}", fmt::join(found->modes.waiting, ","))}});
  }
  modes_ = found->modes;
  const bool gpus_changed = machine_.gpus != found->machine.gpus;
  machine_ = found->machine;
  std::set<std::string> wanted;
  for (const Spec& spec : found->specs) {
    wanted.insert(spec.resource);
    auto& daemon = daemons_[spec.resource];
    if (daemon == nullptr) {
      daemon = std::make_unique<Daemon>(spec,
                                        Daemon::Deps{.loop = deps_.loop,
                                                     .clock = deps_.clock,
                                                     .directory = root_ / spec.resource,
                                                     .shared_memory = root_ / "shm",
                                                     .changed = [this] { RequestPublish(); },
                                                     .restart = [this] { Scan(); }},
                                        Times());
    }
    daemon->set_programs(found->programs);
    daemon->Update(spec);
  }
  for (auto& [resource, daemon] : daemons_) {
    if (wanted.contains(resource)) continue;
    if (!found->programs.control.empty()) daemon->set_programs(found->programs);
    daemon->Update(std::nullopt);
  }
  const bool was_idle = std::exchange(idle_, found->specs.empty());
  if (idle_ && !was_idle && !stopping_) log::Info("no resource is shared by MPS");
  RequestPublish();
  // The plugin may have seen the change first, and accepted the configuration.
  if (gpus_changed && !config_error_.empty()) Reload("the GPUs have changed");
  FollowHolders();
}

std::vector<Condition> Supervisor::NodeProblems() const {
  std::vector<Condition> problems;
  const auto warn = [&](Reason::Id reason, const char* what, const std::string& error,
                        const char* next_step) {
    if (error.empty()) return;
    problems.push_back({.reason = reason, .message = what + error, .next_step = next_step});
  };
  warn(Reason::kMpsConfigRefused, "mps-control-daemon keeps its old configuration: ", config_error_,
       "correct the configuration. If the plugin accepts it, upgrade MPS");
  warn(Reason::kMpsScanFailed,
       "mps-control-daemon cannot scan the GPUs, so it cannot start or change MPS: ", scan_error_,
       "check that the driver works in the pod of mps-control-daemon");
  warn(Reason::kMpsComputeMode,
       "processes that do not find MPS may use a GPU without limits: ", mode_error_,
       "check that the GPU works, and that the container of mps-control-daemon is privileged");
  const auto runs = [](const auto& entry) { return entry.second->running(); };
  if (wait_ != Wait::kNone && !stopping_ && (!scanned_ || !std::ranges::all_of(daemons_, runs))) {
    const bool released = wait_ == Wait::kForResume;
    warn(Reason::kMpsScanFailed, "mps-control-daemon does not start MPS while ",
         released ? "the driver is released" : "the plugin changes a GPU",
         released ? "run `ndp resume`" : "none: MPS starts when the GPU has been checked");
  }
  if (stopping_) return problems;  // the GPUs have the default compute mode again
  for (const auto& [resource, daemon] : daemons_) {
    for (Condition& held : daemon->held_gpus()) {
      if (!modes_.time_sliced.contains(held.target.gpu)) problems.push_back(std::move(held));
    }
  }
  return problems;
}

// Later, because a Daemon may end here.
void Supervisor::RequestPublish() {
  if (std::exchange(publish_requested_, true)) return;
  deps_.loop.Post([this] { Publish(); });
}

void Supervisor::Publish() {
  publish_requested_ = false;
  bool all_ready = scanned_ && !stopping_;
  const auto check = [](const Status& written) {
    if (written.ok()) return;
    log::Error("cannot write the state of MPS for the plugin",
               {{"error", written.error().message()}});
  };
  std::vector<Condition> problems = NodeProblems();
  check(WriteNodeStatus(root_, problems));
  for (auto at = daemons_.begin(); at != daemons_.end();) {
    const auto& [resource, daemon] = *at;
    if (daemon->ended()) {
      RemoveStatus(root_, resource);
      std::error_code ignored;
      fs::remove_all(root_ / resource / "log", ignored);
      at = daemons_.erase(at);
      if (!stopping_) Scan();  // which gives the compute mode of its GPUs back
      continue;
    }
    const std::vector<Condition> found = daemon->problems();
    check(WriteStatus(root_, daemon->spec(), daemon->ready(), daemon->applied_percent(), found));
    problems.insert(problems.end(), found.begin(), found.end());
    all_ready = all_ready && daemon->ready();
    ++at;
  }
  conditions_.Report(ConditionSource::kMps, std::move(problems));
  if (!stopping_) UpdateComputeModes();
  std::error_code ignored;
  if (!all_ready) {
    fs::remove(root_ / kReady, ignored);
  } else if (const auto ready = os::AtomicWriteFile(root_ / kReady, ""); !ready.ok()) {
    log::Error("cannot report that MPS is ready", {{"error", ready.error().message()}});
  }
  if (stopping_ && daemons_.empty() && scanned_) deps_.loop.Stop();
}

void Supervisor::Stop() {
  if (std::exchange(stopping_, true)) return;
  log::Info("stopping; MPS control daemons end when their last client has left");
  retry_.Cancel();
  scanned_ = false;
  if (!lock_) return deps_.loop.Stop();
  Daemon::Times times = Times();
  times.check_interval = std::min<Duration>(times.check_interval, 1s);
  for (auto& [resource, daemon] : daemons_) {
    daemon->set_times(times);
    daemon->Update(std::nullopt);
  }
  RequestPublish();
  // The compute modes. If the driver hangs, do not wait for it.
  Scan();
  retry_ = deps_.loop.Every(5s, [this] {
    if (wait_ != Wait::kNone) return;
    scanned_ = true;
    RequestPublish();
  });
}

}  // namespace ndp::mps
