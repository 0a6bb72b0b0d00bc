#include "testing/model/model_node.h"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>
#include <utility>

namespace ndp::maintenance {
namespace {

using config::MigStrategy;

ModelLayout MakeLayout(const std::string& name, const std::string& entries, ModelLayout::Fits fits,
                       const GpuShape& first = {}, const GpuShape& others = {},
                       bool needs_profiles = false) {
  ModelLayout made{{.name = name}, fits, first, others, needs_profiles};
  const auto& layout = made.choice.layout.emplace(config::ParseMigLayout(
      name,
      entries.empty() ? "" : fmt::format("version: v1\nmig-configs: {{{}: [{}]}}", name, entries)));
  if (layout.ok()) made.choice.text = config::MigConfigsText(name, *layout);
  return made;
}

std::string Entry(std::string_view gpus, std::string_view devices) {
  return fmt::format("{{devices: {}, mig-enabled: true, mig-devices: {{{}}}}},", gpus, devices);
}

}  // namespace

const std::vector<ModelLayout>& ModelLayouts() {
  using enum ModelLayout::Fits;
  static const GpuShape halves{{2, 2}};
  static const GpuShape one{{4}};
  static const GpuShape uneven{{1, 1, 2}};
  static const std::vector<ModelLayout> layouts = {
      {},
      MakeLayout("all-disabled", "", kAlways),
      MakeLayout("all-2g.12gb", "", kWithMigStrategy, halves, halves),
      MakeLayout("all-4g.24gb", "", kWithMigStrategy, one, one),
      MakeLayout("halves", Entry("all", "2g.12gb: 2"), kWithMigStrategy, halves, halves),
      MakeLayout("uneven", Entry("all", "1g.6gb: 2, 2g.12gb: 1"), kOnlyMixed, uneven, uneven, true),
      MakeLayout("wrong-index", Entry("[0]", "2g.12gb: 2") + Entry("[9]", "2g.12gb: 2"), kNever),
      MakeLayout("too-much", Entry("all", "2g.12gb: 3"), kNever, {}, {}, true),
      MakeLayout("mistyped", "{devices: all, mig-enable: false}", kNever),
  };
  return layouts;
}

bool ModelLayout::FitsWith(MigStrategy strategy) const {
  return fits == Fits::kAlways || (fits != Fits::kNever && strategy == MigStrategy::kMixed) ||
         (fits == Fits::kWithMigStrategy && strategy == MigStrategy::kSingle);
}

ModelNode::ModelNode(unsigned seed, mps::StatusReader& mps, bool traces)
    : random_(std::mt19937(seed)()), mps_(mps), next_wait_(kFirstWait), traces_(traces) {
  const bool ampere = Pick(2) == 0;
  const bool hides_profiles = Pick(6) == 0;
  gpus_.resize(Pick(6) == 0 ? 3 : 2);
  for (unsigned index = 0; Gpu& gpu : gpus_) {
    static_cast<ModelGpu&>(gpu) = {index, TestGpu(index).uuid, ampere, hides_profiles};
    ++index;
  }
  auto_reset_ = Pick(2) == 0;
  pauses_monitors_ = seed % 3 == 0;
  api_ = Pick(2) == 0 ? config::Api::kDra : config::Api::kDevicePlugin;
  changes_api_ = Pick(3) == 0;
  troubles_claims_ = api_ == config::Api::kDra && Pick(2) == 0;
  impersonates_ = Pick(2) == 0;
  sees_record_ = Pick(2) == 0;
  if (traces_) {
    Note("node",
         fmt::format("{} GPUs, Ampere {}, hides profiles {}, autoReset {}, DRA {}", gpus_.size(),
                     ampere, hides_profiles, auto_reset_, api_ == config::Api::kDra));
  }
  Configure(nullptr);
  const ModelLayout& before = layout_->FitsWith(strategy_) ? *layout_ : ModelLayouts()[Pick(4)];
  for (Gpu& gpu : gpus_) gpu.Divide(before.Of(gpu));
  Note("the GPUs have", before.choice.name);
  // Otherwise few sequences would have such trouble and then also a job that meets it.
  const auto trouble = Pick(12);
  for (Gpu& gpu : gpus_) {
    gpu.monitored = trouble < 2;
    gpu.ignores_reset = trouble == 2;
  }
  gpus_[0].changes_hang = trouble == 3 || trouble == 4 || trouble == 5;
  if (trouble < 2) Note("monitoring runs");
  if (trouble == 2) Note("resets have no effect");
  if (gpus_[0].changes_hang) Note("changes hang", gpus_[0].uuid);
  Start();
  while (Work()) {
  }
}

void ModelNode::Note(std::string_view what, std::string_view detail) {
  ++seen_[what];
  if (!traces_ || !violation_.empty()) return;
  const std::chrono::duration<double> time = clock_.Now() - ManualClock().Now();
  trace_ += fmt::format("{:9.3f} {} {}\n", time.count(), what, detail);
}

void ModelNode::RandomEvent() {
  Advance(std::chrono::milliseconds(1));
  next_wait_ = kFirstWait;
  if (instances_.empty()) return Start();
  if (changes_api_ && Pick(2) == 0) return ApiEvent();
  if (troubles_claims_ && Pick(2) == 0) return ClaimEvent();
  Instance& newest = instances_.back();
  Gpu& gpu = gpus_[Pick(gpus_.size())];
  const unsigned event = Pick(100);
  if (event < 18) {
    Configure(&newest);
  } else if (event < 36) {
    Schedule();
  } else if (event < 41) {
    if (holders_.empty()) return;
    EndHolder(holders_[Pick(holders_.size())].uid);
  } else if (event < 60) {
    GpuEvent(gpu);
  } else if (event < 64) {
    LoadOrUnloadDriver();
  } else if (event < 80) {
    Command(newest, gpu);
  } else if (event < 85) {
    Reboot();
  } else if (event < 90 && instances_.size() == 1) {
    Note("a second instance");
    Start();
  } else if (event < 94) {
    Note("SIGTERM");
    Instance& instance = Pick(2) == 0 ? newest : instances_.front();
    instance.stop_at = clock_.Now() + instance.settings.health.watchdog;
  } else {
    Kill(Pick(2) == 0 ? newest : instances_.front());
    if (instances_.empty()) Start();
  }
}

void ModelNode::Configure(Instance* instance) {
  const std::vector<ModelLayout>& all = ModelLayouts();
  // If the driver hides profiles, such a layout would begin a trial that blocks a good GPU.
  do {
    layout_ = &all[Pick(all.size())];
  } while (layout_->needs_profiles && gpus_[0].hides_profiles);
  if (instance == nullptr || Pick(4) == 0) {
    constexpr MigStrategy kMostly[] = {MigStrategy::kNone, MigStrategy::kSingle,
                                       MigStrategy::kSingle, MigStrategy::kMixed,
                                       MigStrategy::kMixed};
    strategy_ = kMostly[Pick(std::size(kMostly))];
  }
  if (instance != nullptr && Pick(8) == 0) {  // a rollback
    layout_ = all.data();
    strategy_ = MigStrategy::kNone;
  }
  Note(strategy_ == MigStrategy::kNone     ? "strategy none, layout"
       : strategy_ == MigStrategy::kSingle ? "strategy single, layout"
                                           : "strategy mixed, layout",
       layout_->choice.name);
  if (instance == nullptr) return;
  instance->layout = layout_;
  instance->settings.common.mig_strategy = strategy_;
  instance->state.layouts.StartOver();
  instance->state.layouts.set_places(places_);
  instance->built_for = nullptr;
  Notify();
}

void ModelNode::Start() {
  Note("start");
  driver_loaded_ = true;  // an instance that has never seen the driver has no jobs
  for (Instance& other : instances_) other.waits_for_layout = false;
  Instance& instance = instances_.emplace_back(next_id_++ << 32, record_, clock_);
  instance.layout = layout_;
  instance.settings.common.mig_strategy = strategy_;
  instance.settings.dra.api = api_;
  instance.settings.health.recovery.auto_reset = auto_reset_;
  // No agent answers, so monitoring ends only by chance.
  instance.settings.cluster.agent_dir = "/run/ndp";
  instance.settings.cluster.pause_monitors = pauses_monitors_;
  instance.state.layouts.set_places(places_);
  instance.started = clock_.Now();
  const bool locked = lock_owner_ != nullptr || orphan_ != nullptr;
  instance.waits_for_layout = instances_.size() == 1 && !released_ && !locked && !ReadsHang();
  if (round_file_ && (locked || released_)) {
    for (const Round::Change& each : round_file_->changes) instance.changed_lately.insert(each.gpu);
  }
  Actions actions;
  instance.state.rounds.Start(round_file_, locked, clock_.Now(), actions);
  instance.suspended = actions.suspend.value_or(false);

  // The file of the GPUs has less than a scan.
  if (last_seen_.machine == nullptr) return;
  auto machine = std::make_shared<inventory::MachineState>(*last_seen_.machine);
  for (inventory::Gpu& gpu : machine->gpus) {
    gpu.mig_setup.reset();
    gpu.pci_id = 0;
  }
  instance.scan = {machine, std::vector(gpus_.size(), -2)};
  instance.dirty = instance.suspended || released_;
}

void ModelNode::Kill(Instance& instance) {
  Note("the instance ends", &instance == &instances_.back() ? "" : "(the older one)");
  for (RunningJob& running : instance.jobs) {
    if (!running.hung) {
      Note("a kill during a job");
      Run(instance, running, static_cast<int>(Pick(7)));
    }
    if (running.hung && running.job.work.index() == 0) orphan_ = &GpuOf(running.job.gpu);
  }
  if (lock_owner_ == &instance) lock_owner_ = nullptr;
  instances_.remove_if([&](const Instance& each) { return &each == &instance; });
  // Their Allocate fails.
  if (instances_.empty()) {
    std::erase_if(holders_, [](const Holder& each) { return !each.is_claim && !each.holds; });
  }
  Notify();
}

void ModelNode::Reboot() {
  Note("reboot");
  while (!instances_.empty()) Kill(instances_.back());
  for (Gpu& gpu : gpus_) {
    if (!gpu.ampere) gpu.mode = {};
    gpu.Reset();
    gpu.known = gpu.fault;
    gpu.persistence = true;
    gpu.reads_hang = gpu.changes_hang = false;
  }
  for (auto& [uuid, record] : resets_) record = {.automatic = record.automatic};
  std::erase_if(holders_, [&](const Holder& each) { return !each.is_claim && Pick(2) == 0; });
  boot_id_ += '+';
  // The kubelet prepares the claims of its pods again.
  for (dra::Claim& claim : claims_.claims) {
    if (FindHolder(claim.uid) != nullptr) claim.boot_id = boot_id_;
  }
  released_ = false;
  orphan_ = nullptr;
  Start();
  if (Pick(2) == 0) GpuEvent(gpus_[Pick(gpus_.size())]);
}

void ModelNode::GpuEvent(Gpu& gpu) {
  const auto toggle = [&](bool& flag, std::string_view begins, std::string_view ends) {
    flag = !flag;
    Note(flag ? begins : ends, gpu.uuid);
  };
  const unsigned event = Pick(12);
  if (event < 5) {
    if (gpu.fault != ModelFault::kNone) return;
    gpu.fault = event < 2   ? ModelFault::kXid
                : event < 4 ? ModelFault::kNeedsReset
                            : ModelFault::kBroken;
    Note(event < 2 ? "XID" : event < 4 ? "needs a reset" : "broken", gpu.uuid);
  } else if (event < 7) {
    toggle(gpu.fenced, "fence", "unfence");
  } else if (event < 9) {
    return toggle(gpu.monitored, "monitoring begins", "monitoring ends");
  } else if (event == 9) {
    return toggle(gpu.ignores_reset, "resets have no effect", "resets work");
  } else if (event == 10) {
    return toggle(gpu.changes_hang, "changes hang", "changes return");
  } else {
    toggle(gpu.reads_hang, "reads hang", "reads return");
  }
  for (Instance& each : instances_) {
    if (each.scanned) ScanGpus(each);
    if (gpu.reads_hang) each.waits_for_layout = false;
  }
  Notify();
}

// As in an upgrade of the driver whose release ends too early.
void ModelNode::LoadOrUnloadDriver() {
  if (lock_owner_ != nullptr || orphan_ != nullptr) return;
  driver_loaded_ = !driver_loaded_;
  Note(driver_loaded_ ? "the driver is loaded" : "the driver is unloaded");
  for (Instance& each : instances_) {
    CloseDriver(each);
    each.waits_for_layout = false;
    // As in a release, the GPUs of an interrupted round cannot be checked without the driver.
    if (!round_file_) continue;
    for (const Round::Change& change : round_file_->changes) each.changed_lately.insert(change.gpu);
  }
  Notify();
}

void ModelNode::Command(Instance& instance, Gpu& gpu) {
  const unsigned command = Pick(10);
  if (instance.ledger.gpus.empty()) return;
  if (command < 4 || (released_ && command < 7)) {
    released_ = !released_;
    Note(released_ ? "ndp release" : "ndp resume");
    for (Instance& each : instances_) {
      CloseDriver(each);
      each.waits_for_layout = false;
    }
  } else if (command == 9) {
    if (CancelReset(resets_[gpu.uuid]).ok()) Note("ndp reset --cancel", gpu.uuid);
  } else if (CheckRequest(Gather(instance), instance.ledger.machine->gpus[gpu.index]).ok()) {
    Note("ndp reset", gpu.uuid);
    RequestReset(IdText(next_id_++), resets_[gpu.uuid]);
  }
  Notify();
}

void ModelNode::Notify() {
  for (Instance& each : instances_) {
    each.dirty = each.dirty || !each.ledger.gpus.empty();
  }
}

void ModelNode::Advance(Duration time) {
  clock_.Advance(time);
  Arrive();
}

void ModelNode::GoOn() {
  if (Work()) return;
  // No pod needs longer than its time, and the instances learn of it at once.
  const auto is_coming = [&](const Holder& each) { return each.arrives > clock_.Now(); };
  Duration wait = next_wait_;
  for (const Holder& each : holders_ | std::views::filter(is_coming)) {
    wait = std::min<Duration>(wait, each.arrives - clock_.Now());
  }
  if (wait == next_wait_) next_wait_ = std::min<Duration>(2 * next_wait_, std::chrono::minutes(15));
  Advance(wait);
  for (Instance& each : instances_) each.dirty = each.dirty || each.has_timer;
}

bool ModelNode::Work() {
  if (orphan_ != nullptr && !orphan_->changes_hang) {
    Note("the nvidia-smi of a killed instance ends");
    orphan_ = nullptr;
    Notify();
  }
  if (instances_.empty()) return false;
  if (Pick(2) == 0) return Work(instances_.front()) || Work(instances_.back());
  return Work(instances_.back()) || Work(instances_.front());
}

bool ModelNode::Work(Instance& instance) {
  if (instance.stop_at &&
      (!instance.state.rounds.acting(released_) || clock_.Now() >= *instance.stop_at)) {
    Kill(instance);
    if (instances_.empty()) Start();
    return true;
  }
  // Often the driver closes before the next update.
  if (instance.closing && !ReadsHang() && (!instance.dirty || Pick(4) != 0)) {
    instance.closing = false;
    instance.dirty = instance.dirty || instance.suspended;
  }
  if (std::exchange(instance.dirty, false) && instance.scan.machine != nullptr) {
    Update(instance);
    return true;
  }
  for (auto running = instance.jobs.begin(); running != instance.jobs.end(); ++running) {
    if (running->hung && GpuOf(running->job.gpu).changes_hang) continue;
    Run(instance, *running, -1);
    if (!running->hung) instance.jobs.erase(running);
    return true;
  }
  if (!instance.restores.empty()) {
    const Reset reset = instance.restores.back();
    instance.restores.pop_back();
    ModelTools tools(clock_, GpuOf(reset.gpu), resets_[reset.gpu], nullptr);
    instance.state.resets.OnRestored(reset, RestorePersistence(reset.id, tools), clock_.Now());
    Note("persistence mode is restored", reset.gpu);
    Notify();
    return true;
  }
  if (instance.suspended || released_ || !driver_loaded_ || instance.scanned) return false;
  instance.open = true;
  ScanGpus(instance);
  return true;
}

void ModelNode::Rest() {
  for (int steps = 0; Work(); ++steps) {
    if (steps == 200) return Violate("3: the steps do not come to rest");
  }
}

void ModelNode::Wait() {
  Rest();
  GoOn();
  Notify();  // the poll of App
}

void ModelNode::Settle() {
  Note("the trouble ends");
  while (instances_.size() > 1) Kill(instances_.front());
  if (instances_.empty()) Start();
  driver_loaded_ = true;
  bool changed = std::exchange(released_, false) || !holders_.empty();
  // The claims whose Unprepare is lost must go without it.
  for (const Holder& each : std::exchange(holders_, {})) claims_.Remove(each.uid);
  for (const std::string& uid : late_unprepares_) claims_.Remove(uid);
  // Nothing shows that these have ended, so the operator runs `ndp forget`.
  std::erase_if(claims_.claims, [this](const dra::Claim& claim) {
    return claim.is_adopted() && !from_before_reset_.contains(claim.uid);
  });
  changed = changed || troubles_claims_;
  late_unprepares_.clear();
  api_server_ = ApiServer::kAnswers;
  kubelet_answers_ = sees_record_ = true;
  for (Gpu& gpu : gpus_) {
    changed = changed || gpu.fenced || gpu.reads_hang;
    if (gpu.reads_hang) instances_.back().scanned = false;
    gpu.fenced = gpu.monitored = gpu.ignores_reset = gpu.reads_hang = gpu.changes_hang = false;
  }
  if (changed) Notify();
  next_wait_ = kFirstWait;
  std::string missing;
  // Each turn lasts until only time can bring a change. Together they are hours.
  for (int turn = 0; turn < 30 && violation_.empty(); ++turn) {
    Rest();
    Instance& instance = instances_.back();
    missing = Unsettled(instance);
    if (missing.empty()) return;
    for (Gpu& gpu : gpus_) {
      if (gpu.known == ModelFault::kNone || RepairsItself(instance, gpu)) continue;
      Note("the operator repairs", gpu.uuid);
      gpu.fault = gpu.known = ModelFault::kNone;
      instance.scanned = false;
    }
    GoOn();
    Notify();  // the poll of App
  }
  Violate("3: " + missing);
}

}  // namespace ndp::maintenance
