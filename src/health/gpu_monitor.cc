#include "health/gpu_monitor.h"

#include <fmt/format.h>

#include <algorithm>
#include <limits>
#include <utility>

#include "base/text.h"
#include "inventory/stored_file.h"
#include "os/file.h"

namespace ndp::health {
namespace {

constexpr Duration kSavePause = std::chrono::seconds(1);
constexpr Duration kSaveRetry = std::chrono::seconds(10);
// Another instance locks the state file only for a moment, unless it was stopped meanwhile.
constexpr Duration kLockRetry = std::chrono::milliseconds(200);
constexpr int kMaxLockTries = 25;
constexpr std::string_view kModule = "/sys/module/nvidia";

// The directory has a new inode if the module was loaded again.
std::string ModuleIdentity(const os::HostFs& host) {
  const auto identity = os::Identify(host.Path(kModule));
  return identity.ok() ? fmt::format("{}:{}", identity->device, identity->inode) : std::string();
}

}  // namespace

GpuMonitor::GpuMonitor(Deps deps, const config::Health& settings, Callbacks callbacks,
                       Timing timing)
    : deps_(deps),
      settings_(settings),
      callbacks_(std::move(callbacks)),
      timing_(timing),
      xids_(settings.xids),
      limit_(deps.clock),
      watcher_(deps.loop, deps.clock,
               {.events = [this](const auto& events, std::uint64_t n) { OnEvents(events, n); },
                .registered = [this](const auto& missing) { OnRegistered(missing); },
                .failed = [this](const nvml::Failure& failure) { OnWaitFailed(failure); }},
               timing.event_slice),
      back_off_(timing.first_backoff, timing.longest_backoff),
      wait_failures_(deps.metrics.AddCounter("ndp_event_wait_failures_total",
                                             "Failed waits for events of the driver.")),
      trouble_(deps.loop, deps.clock, settings_, timing.refresh_pause,
               {.changed = [this] { Changed(); },
                .refresh = callbacks_.refresh,
                .settled = [this] { BlameHangingGpus(); }}) {
  OpenState();
  if (state_file_) {
    if (auto state = state_file_->Load()) {
      saved_ = *std::move(state);
      if (!settings_.recovery.enabled) saved_.gpus.clear();
    } else {
      lost_state_ = state.error().message();
    }
    RestoreDegraded();
  }
  saved_until_ = MonoTime();
  for (const auto& [uuid, record] : saved_.gpus) {
    saved_until_ = std::max(*saved_until_, record.updated);
    if (!record.healthy()) Track(uuid);
  }
  Configure(settings);
}

void GpuMonitor::Configure(const config::Health& settings) {
  const bool new_file = settings.state_file != settings_.state_file;
  settings_ = settings;
  xids_ = XidTable(settings.xids);
  for (auto& [uuid, gpu] : gpus_) gpu->health.Configure(settings);
  if (!settings.polling.enabled) ForgetComputeModes();
  if (new_file) {
    OpenState();
    saved_until_.reset();
    save_timer_.Cancel();
  }
  poll_timer_.Cancel();
  if (settings.polling.enabled) {
    poll_timer_ = deps_.loop.Every(settings.polling.interval, [this] { PollAll(Why::kInterval); });
  }
  ReadKernelLog();
  ArmFenceTimer();
  Changed();
}

void GpuMonitor::ForgetComputeModes() {
  for (auto& [uuid, gpu] : gpus_) gpu->compute_mode = gpu->last_compute_mode = std::nullopt;
}

GpuMonitor::Gpu& GpuMonitor::Track(const std::string& uuid) {
  auto& gpu = gpus_[uuid];
  if (gpu == nullptr) {
    gpu = std::make_unique<Gpu>(GpuHealth(deps_.clock, settings_));
    gpu->seen.uuid = uuid;
    gpu->seen.index = std::numeric_limits<unsigned>::max();  // not known before a scan
    gpu->excluded = excluded_.contains(uuid);
    if (const auto saved = saved_.gpus.find(uuid); saved != saved_.gpus.end()) {
      gpu->health.Restore(saved->second);
      gpu->restored = gpu->health.record().updated;
    }
    if (saved_degraded_.gpus.contains(uuid)) {
      gpu->degradation = Degradation(saved_degraded_.gpus.at(uuid));
    }
  }
  return *gpu;
}

void GpuMonitor::Expect(const std::vector<inventory::Gpu>& gpus) {
  for (const inventory::Gpu& seen : gpus) {
    Gpu& gpu = Track(seen.uuid);
    gpu.seen = seen;
    gpu.present = seen.present;
    if (!gpu.present && !gpu.excluded) gpu.health.OnAbsent();
  }
}

void GpuMonitor::Forget(const std::string& uuid) {
  log::Info("GPU is no longer expected", {{"gpu", uuid}});
  Gpu& gpu = Track(uuid);
  gpu.present = false;
  gpu.forgotten = true;
  gpu.health.Restore({.updated = deps_.clock.Now()});
}

void GpuMonitor::OnReset(const std::string& uuid, MonoTime time) {
  Gpu* gpu = Find(uuid);
  if (gpu == nullptr || gpu->health.record().updated > time) return;
  gpu->degradation.OnReset();
  gpu->nvlinks = {};
  ForgetLoggedXids(*gpu, time);
  gpu->health.Clear();
  gpu->DropAnswers();
  gpu->probed = false;
  gpu->lost = false;
  StartProbe(*gpu, Why::kPoll);
  Changed();
}

std::optional<std::string> GpuMonitor::FindMissing(std::string_view name) {
  const Gpu* gpu = Find(name);
  const bool missing =
      gpu != nullptr && !gpu->present && (gpu->excluded || gpu->health.record().absent);
  return missing ? std::optional(gpu->seen.uuid) : std::nullopt;
}

GpuMonitor::Gpu* GpuMonitor::FindPci(std::string_view pci_bus_id) {
  for (auto& [uuid, gpu] : gpus_) {
    if (gpu->usable() && gpu->seen.pci_bus_id == pci_bus_id) return gpu.get();
  }
  return nullptr;
}

GpuMonitor::Gpu* GpuMonitor::Find(std::string_view name) {
  // The index of a missing GPU may now belong to another one.
  for (const bool present : {true, false}) {
    inventory::MachineState among;
    for (const auto& [uuid, gpu] : gpus_) {
      if (gpu->present == present && !gpu->forgotten) among.gpus.push_back(gpu->seen);
    }
    if (const inventory::Gpu* found = among.Find(name)) return gpus_.at(found->uuid).get();
  }
  return nullptr;
}

void GpuMonitor::OnScan(const inventory::MachineState& found,
                        std::shared_ptr<nvml::Driver> driver) {
  const bool new_session = driver != driver_;
  if (new_session) DropDriver();
  driver_ = std::move(driver);
  CheckModule();
  UpdatePresence(found);
  has_nvswitch_ = found.has_nvswitch;
  ReadKernelLog();
  if (new_session) kernel_log_.MarkAllEarlier();
  for (const inventory::Gpu& seen : found.gpus) {
    Gpu& gpu = Track(seen.uuid);
    if (gpu.excluded || std::exchange(gpu.scanned, true)) continue;
    gpu.health.OnFirstScan(seen.fabric, FabricExpected());
  }
  // If every GPU answers with an error, the driver is in trouble, not all GPUs at once.
  if (found.gpus.empty() && !found.unreadable.empty()) {
    trouble_.Begin(found.unreadable.front().reason);
  } else {
    trouble_.OnGoodScan();
  }
  UpdateWatchedGpus();
  for (auto& [uuid, gpu] : gpus_) {
    if (!settings_.polling.enabled && !trouble_.in_probes()) break;
    if (new_session || !gpu->probed) StartProbe(*gpu, Why::kPoll);
  }
  Changed();
}

void GpuMonitor::CheckModule() {
  const std::string now = ModuleIdentity(deps_.host);
  if (now.empty()) return;
  if (!saved_.module.empty() && saved_.module != now) {
    for (auto& [uuid, gpu] : gpus_) gpu->health.OnModuleReloaded();
  }
  saved_.module = now;
}

void GpuMonitor::UpdatePresence(const inventory::MachineState& found) {
  std::set<std::string> there;
  for (const inventory::Gpu& seen : found.gpus) {
    there.insert(seen.uuid);
    Gpu& gpu = Track(seen.uuid);
    gpu.seen = seen;
    gpu.present = true;
    gpu.forgotten = false;
    gpu.unreadable.clear();
    gpu.health.OnPresent();
  }
  for (auto& [uuid, gpu] : gpus_) {
    if (there.contains(uuid) || gpu->forgotten) continue;
    if (found.unreadable.empty()) {
      gpu->present = false;
      if (!gpu->excluded) gpu->health.OnAbsent();
    } else if (gpu->usable()) {
      // It may be the one that cannot be read. A probe shows whether it is lost.
      gpu->unreadable = found.unreadable.front().reason;
      StartProbe(*gpu, Why::kWaitFailed);
    }
  }
}

void GpuMonitor::OnDriverFailed(const std::string& why) {
  DropDriver();
  trouble_.Begin(why);
}

void GpuMonitor::DropDriver() {
  watcher_.Stop();
  watched_.clear();
  watch_timer_.Cancel();
  trouble_.CancelRefresh();
  driver_.reset();
  for (auto& [uuid, gpu] : gpus_) {
    gpu->scanned = false;
    gpu->DropAnswers();
    gpu->second_read.Cancel();
  }
  probe_timer_.Cancel();
  FinishFirstPoll();
}

void GpuMonitor::SetExcluded(std::set<std::string> uuids) {
  if (uuids == excluded_) return;
  excluded_ = std::move(uuids);
  for (auto& [uuid, gpu] : gpus_) {
    const bool was = std::exchange(gpu->excluded, excluded_.contains(uuid));
    if (!was || gpu->excluded || gpu->forgotten) continue;
    if (!gpu->present && driver_ != nullptr) gpu->health.OnAbsent();
    if (settings_.polling.enabled) StartProbe(*gpu, Why::kPoll);
  }
  UpdateWatchedGpus();
  Changed();
}

Result<std::vector<std::string>> GpuMonitor::Clear(std::string_view name,
                                                   std::optional<WallTime> before) {
  std::vector<std::string> cleared;
  const Gpu* only = name == "all" ? nullptr : Find(name);
  if (name != "all" && only == nullptr) {
    return Error(Code::kNotFound,
                 fmt::format("no GPU '{}'; give a UUID, an index, a PCI address or 'all'", name));
  }
  for (auto& [uuid, gpu] : gpus_) {
    if (only != nullptr && gpu.get() != only) continue;
    const GpuRecord& record = gpu->health.record();
    if (gpu->forgotten || record.absent) continue;
    const WallTime last_fault = deps_.clock.Wall() - (deps_.clock.Now() - record.last_fault);
    if (before && (record.faults.empty() || last_fault > *before)) continue;
    // What is still wrong comes back at once.
    gpu->health.Clear();
    gpu->degradation = Degradation();
    ForgetLoggedXids(*gpu, MonoTime::max());
    gpu->DropAnswers();
    gpu->probed = false;
    if (deps_.worker.set_aside(gpu->seen.pci_bus_id)) gpu->health.OnHang();
    StartProbe(*gpu, Why::kPoll);
    log::Info("faults cleared by an operator", {{"gpu", uuid}});
    cleared.push_back(uuid);
  }
  if (only == nullptr && !before) ForgetSwitchErrors();
  Changed();
  return cleared;
}

Result<std::string> GpuMonitor::SetFence(std::string_view name, Fence fence) {
  const Gpu* gpu = Find(name);
  if (gpu == nullptr) {
    return Error(Code::kNotFound,
                 fmt::format("no GPU '{}'; give a UUID, an index or a PCI address", name));
  }
  if (!state_file_ && fence.lifted) {
    saved_.fences.erase(gpu->seen.uuid);
    Changed();
    return gpu->seen.uuid;
  }
  if (!state_file_) {
    return Error(Code::kUnsupported,
                 "fences are kept in the health state file, and there is none: " +
                     (state_error_.empty() ? "health.stateFile is empty" : state_error_));
  }
  const std::string& uuid = gpu->seen.uuid;
  // An operator's last word counts, also if the clock was ahead before.
  fence.changed = deps_.clock.Wall();
  if (const auto before = saved_.fences.find(uuid); before != saved_.fences.end()) {
    fence.changed = std::max(fence.changed, before->second.changed + std::chrono::seconds(1));
  }
  SavedState state = StateToSave();
  state.fences[uuid] = std::move(fence);
  NDP_TRY(saved_, state_file_->Store(state));
  ArmFenceTimer();
  Changed();
  return uuid;
}

void GpuMonitor::SetFencePins(FencePins pins) {
  if (pins == saved_.pins) return;
  saved_.pins = std::move(pins);
  saved_until_.reset();
  Changed();
}

void GpuMonitor::ArmFenceTimer() {
  std::optional<WallTime> next;
  const WallTime now = deps_.clock.Wall();
  for (const auto& [uuid, fence] : saved_.fences) {
    if (fence.until && fence.holds(now) && (!next || *fence.until < *next)) next = fence.until;
  }
  fence_timer_.Cancel();
  if (!next) return;
  fence_timer_ = deps_.loop.After(*next - now, [this] {
    ArmFenceTimer();
    Changed();
  });
}

void GpuMonitor::Report(Conditions& conditions, const std::vector<Condition>& more) const {
  std::vector<Condition> fences;
  const WallTime now = deps_.clock.Wall();
  for (const auto& [uuid, fence] : saved_.fences) {
    if (!fence.holds(now) || !gpus_.contains(uuid) || gpus_.at(uuid)->forgotten) continue;
    fences.push_back({.target = {.gpu = uuid},
                      .reason = Reason::kFenced,
                      .message = "fenced: " + fence.reason,
                      .next_step = "ndp health unfence <GPU> when it may be used again",
                      .blocks = true,
                      .cause = Cause::kOperator,
                      .since = fence.changed});
  }
  conditions.Report(ConditionSource::kFence, std::move(fences));

  std::vector<Condition> driver;
  if (auto condition = trouble_.condition()) driver.push_back(*std::move(condition));
  if (events_overdue_) {
    driver.push_back({.reason = Reason::kEventsNotWatched,
                      .message = "events of GPUs cannot be watched: a driver call does not return",
                      .next_step = "none: GPUs are polled instead",
                      .remedy = Remedy::kWait});
  }
  if (!lost_state_.empty()) {
    driver.push_back({.reason = Reason::kStateLost,
                      .message = "faults and fences from before the start are lost: " + lost_state_,
                      .next_step = "fence GPUs again that must not be used"});
  }
  const std::string& save_error = state_error_.empty() ? degraded_error_ : state_error_;
  if (!save_error.empty()) {
    driver.push_back({.reason = Reason::kStateNotSaved,
                      .message = "health state is kept in memory only: " + save_error,
                      .next_step = kStateNotSavedNextStep});
  }
  conditions.Report(ConditionSource::kDriver, std::move(driver));

  std::vector<Condition> gpus;
  for (const auto& [uuid, gpu] : gpus_) {
    if (gpu->excluded || gpu->forgotten) continue;
    gpu->health.AddConditions(uuid, gpus);
    std::ranges::move(DegradedConditions(*gpu), std::back_inserter(gpus));
    if (!gpu->unreadable.empty() && gpu->health.healthy()) {
      gpus.push_back({.target = {.gpu = uuid},
                      .reason = Reason::kGpuUnreadable,
                      .message = "the driver cannot read the GPU: " + gpu->unreadable,
                      .next_step = "look for NVRM messages in the kernel log",
                      .blocks = true});
    }
    if (!gpu->not_watched.empty()) {
      gpus.push_back({.target = {.gpu = uuid},
                      .reason = Reason::kEventsNotWatched,
                      .message = "events of the GPU cannot be watched: " + gpu->not_watched,
                      .next_step = "none: the GPU is polled instead",
                      .remedy = Remedy::kWait});
    }
  }
  AddSwitchCondition(gpus);
  for (const Condition& condition : more) {
    // Both files are in one directory, so they usually fail together.
    if (condition.reason != Reason::kStateNotSaved || save_error.empty()) gpus.push_back(condition);
  }
  conditions.Report(ConditionSource::kGpu, std::move(gpus));
}

void GpuMonitor::AddUse(inventory::MachineState& machine) const {
  for (inventory::Gpu& gpu : machine.gpus) {
    const auto at = gpus_.find(gpu.uuid);
    if (at == gpus_.end()) continue;
    gpu.compute_mode = at->second->compute_mode;
    gpu.degraded = !DegradedConditions(*at->second).empty();
    gpu.needs_imex_recovery = at->second->needs_imex_recovery;
  }
}

void GpuMonitor::Changed() {
  for (auto& [uuid, gpu] : gpus_) {
    for (const std::string& note : gpu->health.TakeNotes()) {
      log::Info(note, {{"gpu", uuid}});
    }
  }
  callbacks_.changed();
  ArmProbes();
  // Later, because device lists must not wait for the disk.
  if (!save_timer_) save_timer_ = deps_.loop.After({}, [this] { Save(); });
}

void GpuMonitor::OpenState() {
  state_file_.reset();
  state_error_.clear();
  if (settings_.state_file.empty()) return;
  const auto boot = deps_.host.Read(inventory::kBootId);
  saved_.boot_id = boot.ok() ? std::string(Trim(*boot)) : std::string();
  if (saved_.boot_id.empty()) {
    state_error_ = boot.ok() ? "the boot id is empty" : boot.error().message();
    return;
  }
  state_file_.emplace(settings_.state_file, saved_.boot_id);
}

SavedState GpuMonitor::StateToSave() const {
  SavedState state{.boot_id = saved_.boot_id,
                   .module = saved_.module,
                   .fences = saved_.fences,
                   .pins = saved_.pins};
  if (!settings_.recovery.enabled) return state;
  for (const auto& [uuid, gpu] : gpus_) {
    if (gpu->health.record().updated != MonoTime{}) state.gpus[uuid] = gpu->health.record();
  }
  return state;
}

void GpuMonitor::SaveNow() {
  last_save_.reset();
  Save();
}

void GpuMonitor::Save() {
  save_timer_.Cancel();
  if (!state_file_) return;
  MonoTime latest = saved_until_.value_or(MonoTime());
  for (const auto& [uuid, gpu] : gpus_) latest = std::max(latest, gpu->health.record().updated);
  // The kubelet's directory, where the file usually is, may have been deleted and made again.
  std::error_code error_code;
  const bool lost = (latest != MonoTime() || !saved_.fences.empty()) &&
                    !std::filesystem::exists(settings_.state_file, error_code);
  if (saved_until_ == latest && !lost) return SaveDegraded();
  const auto later = [this](Duration delay) {
    save_timer_ = deps_.loop.After(delay, [this] { Save(); });
  };
  // There may be a storm of faults.
  const MonoTime now = deps_.clock.Now();
  if (last_save_ && now - *last_save_ < kSavePause) return later(*last_save_ + kSavePause - now);

  auto stored = state_file_->Store(StateToSave());
  std::string error;
  bool new_fences = false;
  if (stored.ok()) {
    new_fences = stored->fences != saved_.fences;  // of another instance
    saved_ = *std::move(stored);
    saved_until_ = latest;
    last_save_ = now;
    lock_tries_ = 0;
    // Only now: a record of the kernel log is dealt with when its fault is saved.
    SaveDegraded();
  } else {
    error = stored.error().message();
    const bool locked = stored.error().code() == Code::kUnavailable;
    if (locked && ++lock_tries_ < kMaxLockTries) return later(kLockRetry);
    later(kSaveRetry);
  }
  if (new_fences) ArmFenceTimer();
  if (std::exchange(state_error_, error) != error || new_fences) callbacks_.changed();
}

}  // namespace ndp::health
