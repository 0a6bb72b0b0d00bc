// The part of GpuMonitor that uses the driver: events, probes, recovery actions.
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/duration.h"
#include "config/enum_names.h"
#include "health/gpu_monitor.h"

namespace ndp::health {
namespace {

constexpr std::uint64_t kWantedEvents = nvml::kEventXid | nvml::kEventDoubleBitEcc |
                                        nvml::kEventDramRetirementFailure |
                                        nvml::kEventFatalPoison | nvml::kEventGpuUnavailable |
                                        nvml::kEventRecoveryAction | nvml::kEventMigConfigChange;
constexpr int kGpuNotFound = 28;
constexpr config::Health::Checks kNoChecks{.lost = false,
                                           .row_remap = false,
                                           .recovery_action = false,
                                           .retired_pages = false,
                                           .temperature = false,
                                           .fabric = false,
                                           .compute_mode = false};
constexpr Duration kLostGpuPause = std::chrono::milliseconds(50);
// The SRAM threshold is only passed with a new error, which usually shows in the ECC count.
constexpr unsigned kPollsPerSramRead = 10;
// Limits for metrics and log, in case a broken driver reports random XIDs.
constexpr std::size_t kMaxXidCounters = 512;
constexpr std::uint64_t kUnknownXids = 1000;

// The MIG devices that an event names; empty for the whole GPU.
Target PartOf(const inventory::Gpu& gpu, const nvml::Event& event) {
  if (!gpu.mig_enabled() || !event.gpu_instance) return {};
  return {.gpu_instance = event.gpu_instance, .compute_instance = event.compute_instance};
}

bool HasPart(const inventory::Gpu& gpu, const Target& part) {
  return !part.gpu_instance || std::ranges::any_of(gpu.mig, [&](const inventory::MigDevice& mig) {
    return part.Overlaps(
        {.gpu_instance = mig.gpu_instance, .compute_instance = mig.compute_instance});
  });
}

}  // namespace

template <typename Ask, typename Answer>
bool GpuMonitor::Query(const Gpu& gpu, Ask ask, Answer answer) {
  return deps_.worker.Run(
      gpu.seen.pci_bus_id,
      [this, uuid = gpu.seen.uuid, round = gpu.round, driver = driver_, pci = gpu.seen.pci_bus_id,
       ask = std::move(ask), answer = std::move(answer)]() mutable -> nvml::QueryWorker::Done {
        auto reply = ask(*driver, pci);
        driver.reset();
        return [this, uuid, round, reply = std::move(reply), answer = std::move(answer)]() mutable {
          if (round == Track(uuid).round) answer(reply);
        };
      });
}

std::vector<std::string> GpuMonitor::Watchable() const {
  std::vector<std::string> gpus;
  for (const auto& [uuid, gpu] : gpus_) {
    // The call to register a hanging GPU would hang too, and then no GPU would be watched.
    const bool hangs = deps_.worker.set_aside(gpu->seen.pci_bus_id) || gpu->health.cautious();
    if (gpu->usable() && !gpu->lost && !hangs) gpus.push_back(gpu->seen.pci_bus_id);
  }
  return gpus;
}

std::uint64_t GpuMonitor::WantedEvents() const {
  if (!xids_.all_disabled()) return kWantedEvents;
  // Scans check only the MIG devices that they know.
  const bool has_mig = std::ranges::any_of(gpus_, [](const auto& each) {
    return each.second->usable() && each.second->seen.mig_enabled();
  });
  return (xids_.watches_events() ? nvml::kEventXid : 0) |
         (has_mig ? nvml::kEventMigConfigChange : 0);
}

void GpuMonitor::WatchEvents() {
  watch_timer_.Cancel();
  watched_ = Watchable();
  watched_events_ = WantedEvents();
  if (driver_ == nullptr || watched_.empty() || watched_events_ == 0) return watcher_.Stop();
  back_off_.Started(deps_.clock.Now());
  watcher_.Start(driver_, watched_, watched_events_);
}

void GpuMonitor::UpdateWatchedGpus() {
  // If watch_timer_ is set, WatchEvents follows anyway.
  if (driver_ == nullptr || watch_timer_) return;
  const auto is_new = [this](const std::string& pci) {
    return std::ranges::count(watched_, pci) == 0;
  };
  // A GPU that is stalled or waits stays in the set. A new set needs the driver's locks, and events
  // can get lost meanwhile.
  const auto must_leave = [this](const std::string& pci) {
    const Gpu* gpu = FindPci(pci);
    return gpu == nullptr || gpu->lost || gpu->health.hung();
  };
  if (std::ranges::any_of(Watchable(), is_new) || std::ranges::any_of(watched_, must_leave) ||
      WantedEvents() != watched_events_) {
    WatchEvents();
  }
}

void GpuMonitor::OnRegistered(const std::map<std::string, nvml::Failure>& not_registered) {
  for (auto& [uuid, gpu] : gpus_) gpu->not_watched.clear();
  bool again = false;
  for (const auto& [pci, failure] : not_registered) {
    Gpu* gpu = FindPci(pci);
    if (gpu == nullptr || !xids_.watches_events()) continue;
    gpu->not_watched = failure.Message();
    if (failure.unsupported()) continue;
    StartProbe(*gpu, Why::kWaitFailed);
    again = true;
  }
  // If the probes are good, nothing else would start to watch these GPUs.
  if (again) {
    watch_timer_ = deps_.loop.After(back_off_.Failed(deps_.clock.Now()), [this] { WatchEvents(); });
  }
  Changed();
}

void GpuMonitor::OnWaitFailed(const nvml::Failure& failure) {
  const Duration pause = back_off_.Failed(deps_.clock.Now());
  wait_failures_.Increment();
  if (limit_.Allow("wait " + failure.Message())) {
    const auto ms = std::chrono::duration_cast<std::chrono::milliseconds>(pause).count();
    log::Warning("waiting for GPU events failed", {{"why", failure.Message()}, {"retry_ms", ms}});
  }
  watched_.clear();
  watch_timer_ = deps_.loop.After(pause, [this] { WatchEvents(); });
  if (failure.driver_gone()) {
    trouble_.Begin(failure.Message());
    return trouble_.AskForRefresh(failure.Message());
  }
  PollAll(Why::kWaitFailed);
}

void GpuMonitor::OnEvents(const std::vector<EventCount>& events, std::uint64_t dropped) {
  if (dropped != dropped_events_) {
    deps_.metrics
        .AddCounter("ndp_driver_events_dropped_total",
                    "Events that were lost because too many different ones came at once.")
        .Increment(dropped - dropped_events_);
    dropped_events_ = dropped;
  }
  for (const EventCount& event : events) OnEvent(WithoutLogged(event));
  Changed();
}

XidClass GpuMonitor::ClassOf(std::uint64_t xid, bool asks_for_reset) const {
  const XidClass usual = xids_.Classify(xid);
  const bool chosen = usual == XidClass::kIgnore || settings_.xids.moved.contains(xid);
  return asks_for_reset && !chosen ? XidClass::kReset : usual;
}

void GpuMonitor::OnXid(Gpu& gpu, const EventCount& event, XidClass xid_class) {
  const std::uint64_t xid = event.event.data;
  const Target part = PartOf(gpu.seen, event.event);
  const config::Health::Xids::Threshold& threshold = settings_.xids.threshold;
  std::string why;
  if (xid_class != xids_.Classify(xid)) {
    why = "the driver asks for a reset";
  } else if (xid_class == XidClass::kApplication && event.count > 0 &&
             gpu.xid_counts.Add(xid, part, deps_.clock.Now(), threshold)) {
    xid_class = XidClass::kFault;
    why = fmt::format("it came {} times within {}", threshold.count,
                      FormatDuration(threshold.within));
  }
  gpu.health.OnXid(xid, xid_class, part, event.count, why);
  if (!HasPart(gpu.seen, part)) trouble_.AskForRefresh("an event names an unknown MIG device");
}

void GpuMonitor::OnEvent(const EventCount& event, bool asks_for_reset) {
  const nvml::Event& what = event.event;
  const bool is_xid = what.type == nvml::kEventXid;
  const XidClass xid_class = is_xid ? ClassOf(what.data, asks_for_reset) : XidClass::kDriver;
  Gpu* gpu = FindPci(what.pci_bus_id);
  LogEvent(gpu != nullptr ? gpu->seen.uuid : what.pci_bus_id, event, xid_class);
  if (is_xid && gpu != nullptr) {
    const auto instance = PartOf(gpu->seen, what).gpu_instance;
    if (!instance) gpu->last_xids.clear();
    gpu->last_xids[instance] = what.data;
  }
  if (what.type == nvml::kEventMigConfigChange)
    return trouble_.AskForRefresh("the MIG layout has changed");
  if (xid_class == XidClass::kIgnore || (!is_xid && xids_.all_disabled())) return;
  if (gpu == nullptr) {
    // We do not know which GPU is meant, so probe all.
    for (auto& [uuid, each] : gpus_) StartProbe(*each, Why::kPoll);
    return;
  }
  if (is_xid) {
    if (xid_class == XidClass::kApplication || xid_class == XidClass::kDriver) {
      NoteRecentXid(*gpu, event);
    }
    OnXid(*gpu, event, xid_class);
    gpu->degradation.DoubtLinks();
    // After a GSP timeout, each query may hang for 45 s.
    if (gpu->health.cautious()) return;
  } else if (what.type != nvml::kEventRecoveryAction) {
    StartProbe(*gpu, Why::kPoll);
  }
  // Events do not have the recovery action, and the driver may set it late.
  ReadAction(*gpu);
  if (gpu->second_read) return;
  gpu->second_read = deps_.loop.After(timing_.second_action_read, [this, gpu] {
    gpu->second_read.Cancel();
    ReadAction(*gpu);
  });
}

void GpuMonitor::LogEvent(const std::string& gpu, const EventCount& event, XidClass xid_class) {
  const nvml::Event& what = event.event;
  if (what.type != nvml::kEventXid) {
    const std::string type = fmt::format("{:#x}", what.type);
    deps_.metrics
        .AddCounter("ndp_driver_events_total", "Events of the driver other than XIDs, by type.",
                    {{"gpu", gpu}, {"type", type}})
        .Increment(event.count);
    if (limit_.Allow("event " + type + gpu)) {
      log::Info("driver event", {{"gpu", gpu}, {"type", type}});
    }
    return;
  }
  const bool counted =
      counted_xids_.contains({gpu, what.data}) ||
      (counted_xids_.size() < kMaxXidCounters && counted_xids_.emplace(gpu, what.data).second);
  deps_.metrics
      .AddCounter("ndp_xid_events_total", "XID events by GPU, number and the class it has here.",
                  {{"gpu", gpu},
                   {"xid", counted ? fmt::to_string(what.data) : "other"},
                   {"class", counted ? std::string(config::Name(xid_class)) : ""}})
      .Increment(event.count);
  if (!limit_.Allow(fmt::format("xid {} {}", std::min(what.data, kUnknownXids), gpu))) return;
  const auto instance = [](const std::optional<unsigned>& id) {
    return id ? fmt::to_string(*id) : std::string();
  };
  log::Write(xid_class == XidClass::kIgnore ? log::Level::kDebug : log::Level::kInfo, "XID event",
             {{"gpu", gpu},
              {"xid", what.data},
              {"class", std::string(config::Name(xid_class))},
              {"meaning", std::string(XidMeaning(what.data))},
              {"gpu_instance", instance(what.gpu_instance)},
              {"compute_instance", instance(what.compute_instance)},
              {"count", event.count}});
}

void GpuMonitor::ReadAction(Gpu& gpu) {
  if (driver_ == nullptr || !gpu.usable() || gpu.reading_action || gpu.health.cautious()) return;
  gpu.reading_action = Query(
      gpu, [](nvml::Driver& driver, const std::string& pci) { return driver.RecoveryAction(pci); },
      [this, uuid = gpu.seen.uuid](const nvml::Reply<int>& action) { OnAction(uuid, action); });
}

void GpuMonitor::OnAction(const std::string& uuid, const nvml::Reply<int>& action) {
  Gpu& gpu = Track(uuid);
  gpu.reading_action = false;
  if (action) {
    gpu.health.OnRecoveryAction(*action);
    gpu.needs_imex_recovery = *action == kRecoverImexDomain;
  } else if (action.error().needs_reset()) {
    gpu.lost = true;
    gpu.health.OnLost(action.error());
  }
  Changed();
}

void GpuMonitor::PollAll(Why why) {
  ReadKernelLog();
  events_overdue_ = watcher_.Overdue() > settings_.watchdog;
  for (auto& [uuid, gpu] : gpus_) {
    if (!gpu->health.cautious()) StartProbe(*gpu, why);
  }
  FinishFirstPoll();
}

void GpuMonitor::StartProbe(Gpu& gpu, Why why) {
  if (driver_ == nullptr || !gpu.usable() || gpu.probing) return;
  const bool ends_pause = gpu.health.cautious();
  if (ends_pause && !PauseIsOver(gpu)) return;
  const bool count_links = settings_.degraded.nvlink != config::Reaction::kIgnore &&
                           (gpu.degradation.WantsLinks() || gpu.nvlinks.next > 0);
  const WallTime last_poll = gpu.last_poll;
  if (why == Why::kInterval) gpu.last_poll = deps_.clock.Wall();
  const bool sram_due = why == Why::kInterval && gpu.polls++ % kPollsPerSramRead == 0;
  std::vector<std::string> pods;
  if (sharing_pods_.contains(gpu.seen.uuid)) pods = sharing_pods_.at(gpu.seen.uuid);
  gpu.probing = Query(
      gpu,
      [ends_pause, gates = deps_.gates, last_poll, why, host = deps_.host, nvlinks = gpu.nvlinks,
       count_links, sram_due, unused = gpu.unused, mig = gpu.seen.mig,
       pods = std::move(pods)](nvml::Driver& driver, const std::string& pci) {
        if (ends_pause) gates->Open(pci);
        ProbeResult probe = Probe(driver, pci);
        if (why != Why::kInterval || probe.failure || probe.fails_queries()) return probe;
        if (count_links) probe.nvlinks = driver.CountLinks(pci, nvlinks);
        probe.pcie = inventory::ReadPcieLink(host, pci);
        probe.parts.mig = ReadMigMemory(driver, pci, mig);
        if (!pods.empty()) {
          probe.parts.pods =
              SumByPod(driver.Processes(pci, last_poll), pods, probe.sample.use.load_percent, host);
        }
        if (sram_due || probe.sample.volatile_uncorrected_ecc > 0U) {
          probe.sram_threshold_exceeded = driver.SramThresholdExceeded(pci);
        }
        if (unused && MuchMemoryInUse(probe.sample.use)) {
          probe.display_active = driver.DisplayActive(pci);
        }
        probe.failure = gates->Refusal(pci);
        return probe;
      },
      [this, uuid = gpu.seen.uuid, why](const ProbeResult& probe) { OnProbed(uuid, why, probe); });
}

void GpuMonitor::OnProbed(const std::string& uuid, Why why, const ProbeResult& probe) {
  Gpu& gpu = Track(uuid);
  gpu.probing = false;
  const bool first = !std::exchange(gpu.probed, true);
  gpu.failure = probe.failure;
  if (probe.failure) gpu.answers_well = false;
  if (probe.failure && probe.failure->driver_gone()) {
    trouble_.Begin(probe.failure->Message());
    trouble_.AskForRefresh(probe.failure->Message());
    return FinishFirstPoll();
  }
  callbacks_.answered();
  const bool was_cautious = gpu.health.cautious();
  const bool at_once = why == Why::kWaitFailed && xids_.watches_events();
  const bool polled = settings_.polling.enabled;
  config::Health::Checks checks = polled ? settings_.polling.checks : kNoChecks;
  checks.lost |= at_once;
  const bool blame = IsToBlame(gpu, probe);
  gpu.needs_peer = first && !blame && probe.fails_queries();
  gpu.health.OnProbe({.probe = probe,
                      .expected_uuid = uuid,
                      .checks = checks,
                      .fabric_expected = FabricExpected(),
                      .polled = polled || at_once,
                      .at_once = at_once,
                      .first = first,
                      .blame_gpu = blame});
  if (probe.failure && probe.stalled()) OnStalled(gpu, *probe.failure);
  if (was_cautious && !gpu.health.cautious()) {
    gpu.suspicion = Suspicion::kNone;
    callbacks_.gate_opened();
  }
  if (!probe.failure) NoteAnswers(gpu, probe);
  OnMeasured(gpu, why, probe);
  TakeEarlierXids(gpu, probe);
  if (!probe.failure && polled) {
    const auto mode = checks.compute_mode ? probe.sample.compute_mode : std::nullopt;
    const bool is_default = mode == static_cast<int>(nvml::ComputeMode::kDefault);
    if (std::exchange(gpu.last_compute_mode, mode) == mode || is_default || first) {
      gpu.compute_mode = mode;
    }
    gpu.needs_imex_recovery =
        checks.recovery_action && probe.sample.recovery_action == kRecoverImexDomain;
  }

  const bool was_lost = std::exchange(gpu.lost, probe.lost());
  // This GPU made the wait fail. Without it we can watch the others again soon.
  if (!was_lost && gpu.lost && at_once && watch_timer_ && back_off_.first()) {
    watch_timer_ = deps_.loop.After(kLostGpuPause, [this] { WatchEvents(); });
  }
  if (!probe.failure && probe.uuid != uuid) {
    trouble_.AskForRefresh(fmt::format("another GPU answers at {}", gpu.seen.pci_bus_id));
  } else if (probe.failure &&
             (probe.failure->status == nvml::kNotFound || probe.failure->status == kGpuNotFound)) {
    trouble_.AskForRefresh(fmt::format("no GPU answers at {}", gpu.seen.pci_bus_id));
  } else if (const nvml::Failure* failure = FailureOfAll()) {
    trouble_.BeginInProbes("no GPU answers: " + failure->Message());
    trouble_.AskForRefresh("no GPU answers");
  } else if (!probe.failure) {
    trouble_.OnGoodProbe();
  }
  if (!gpu.health.cautious()) BlameSilentGpus();
  if (!gpu.lost) UpdateWatchedGpus();
  Changed();
  FinishFirstPoll();
}

bool GpuMonitor::IsToBlame(const Gpu& gpu, const ProbeResult& probe) const {
  bool alone = true;
  for (const auto& [uuid, other] : gpus_) {
    if (other.get() == &gpu || !other->usable() || other->lost) continue;
    if (deps_.worker.set_aside(other->seen.pci_bus_id) || other->health.cautious()) continue;
    if (other->answers_well) return true;
    alone = false;
  }
  // Other kinds of driver lack many queries, and we do not know how they refuse them.
  return alone && platform_ == inventory::Platform::kNvml && !probe.sample.vgpu;
}

void GpuMonitor::NoteAnswers(Gpu& gpu, const ProbeResult& probe) {
  const bool failed = std::exchange(gpu.fails_queries, probe.fails_queries());
  gpu.answers_well = !gpu.fails_queries;
  if (!gpu.answers_well) return;
  if (failed && (!gpu.seen.name || gpu.seen.mig_failure)) {
    trouble_.AskForRefresh("a GPU that the scan could not read answers again");
  }
  for (auto& [uuid, other] : gpus_) {
    if (!std::exchange(other->needs_peer, false)) continue;
    other->probed = false;
    StartProbe(*other, Why::kPoll);
  }
}

bool GpuMonitor::AwaitsPeer(const Gpu& gpu) const {
  return gpu.needs_peer &&
         std::ranges::any_of(gpus_, [](const auto& each) { return each.second->probing; });
}

bool GpuMonitor::FabricExpected() const {
  return has_nvswitch_ || std::ranges::any_of(gpus_, [](const auto& each) {
           return each.second->health.record().fabric_completed ||
                  inventory::InFabric(each.second->seen.fabric);
         });
}

const nvml::Failure* GpuMonitor::FailureOfAll() const {
  const nvml::Failure* first = nullptr;
  for (const auto& [uuid, gpu] : gpus_) {
    if (!gpu->usable()) continue;
    // A GPU that is lost or hangs says nothing about the driver.
    if (!gpu->failure || gpu->lost || deps_.worker.set_aside(gpu->seen.pci_bus_id)) return nullptr;
    if (gpu->health.cautious()) return nullptr;
    if (first == nullptr) first = &*gpu->failure;
  }
  return first;
}

void GpuMonitor::ProbeDueGpus() {
  const MonoTime now = deps_.clock.Now();
  for (auto& [uuid, gpu] : gpus_) {
    const auto next = gpu->health.NextProbe();
    if (next && *next <= now) StartProbe(*gpu, Why::kPoll);
  }
  ArmProbes();
}

void GpuMonitor::ArmProbes() {
  probe_timer_.Cancel();
  if (driver_ == nullptr) return;
  std::optional<MonoTime> next;
  for (const auto& [uuid, gpu] : gpus_) {
    // A probe of a GPU whose call hangs would fail at once, again and again.
    const bool hangs = deps_.worker.set_aside(gpu->seen.pci_bus_id);
    if (!gpu->usable() || gpu->probing || hangs) continue;
    const auto due = gpu->health.NextProbe();
    if (due && (!next || *due < *next)) next = due;
  }
  if (!next) return;
  probe_timer_ = deps_.loop.After(std::max<Duration>(*next - deps_.clock.Now(), kSoonest),
                                  [this] { ProbeDueGpus(); });
}

void GpuMonitor::FirstPoll(std::function<void()> done) {
  first_poll_ = std::move(done);
  first_poll_timer_ = deps_.loop.After(timing_.first_poll, [this] {
    if (const auto call = std::exchange(first_poll_, nullptr)) call();
  });
  FinishFirstPoll();
}

void GpuMonitor::FinishFirstPoll() {
  if (!first_poll_) return;
  const bool waiting = settings_.polling.enabled && driver_ != nullptr &&
                       std::ranges::any_of(gpus_, [this](const auto& each) {
                         const Gpu& gpu = *each.second;
                         return (gpu.probing && !gpu.probed) || AwaitsPeer(gpu);
                       });
  if (waiting) return;
  first_poll_timer_.Cancel();
  if (const auto call = std::exchange(first_poll_, nullptr)) call();
}

}  // namespace ndp::health
