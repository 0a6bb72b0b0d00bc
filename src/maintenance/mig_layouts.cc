#include "maintenance/mig_layouts.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "config/load.h"
#include "maintenance/mig_step.h"
#include "report/mig_labels.h"

namespace ndp::maintenance {
namespace {

// For what causes no event, such as the end of a pause.
constexpr Duration kMigPoll = std::chrono::seconds(1);
// A layout from the configuration must also come back while the API server is away.
constexpr Duration kLabelsPatience = std::chrono::seconds(15);
constexpr Duration kFirstListPatience = std::chrono::minutes(2);
constexpr Duration kLongestMigPause = std::chrono::minutes(10);

// What keeps a layout from the GPU, for people. Empty if nothing does.
std::string TroubleOf(const std::string& gpu, const Conditions& conditions,
                      bool needs_fabric = true) {
  for (const auto& [source, all] : conditions.all()) {
    for (const Condition& each : all) {
      if (!each.blocks || !each.target.Overlaps({.gpu = gpu})) continue;
      if (!needs_fabric && each.reason == Reason::kNotInFabric) continue;
      if (each.cause == Cause::kOperator) return "until the GPU is no longer fenced";
      if ((source == ConditionSource::kGpu || source == ConditionSource::kDriver) &&
          !each.target.gpu_instance) {
        return "until the GPU works again";
      }
    }
  }
  return "";
}

Condition MigFailure(const GpuPlan& plan, const std::string& what, const std::string& why) {
  if (plan.switches_mode() && plan.gpu.mig_mode->pending == plan.enable) {
    return {.reason = Reason::kMigModePending,
            .message = fmt::format("MIG mode will be {} only after a reset of the GPU: {}",
                                   plan.enable ? "on" : "off", why),
            .next_step =
                "reboot the node; outside a virtual machine it is enough to stop the "
                "programs that have the GPU open, such as DCGM",
            .remedy = Remedy::kReboot};
  }
  return {.reason = Reason::kMigChangeFailed,
          .message = fmt::format("{} has failed: {}", what, why),
          .next_step =
              "ndp tries again; if the GPU is in use, stop the process that nvidia-smi shows, "
              "or monitoring such as DCGM, which it does not show"};
}

}  // namespace

struct MigLayouts::Pass {
  const resources::Inputs& in;
  const ledger::Ledger& ledger;
  std::vector<Job>& jobs;
  std::vector<Condition>& conditions;
  MonoTime now;
  bool alone = true;  // no other GPU plugin is in the way
  bool soon = false;  // devices will change without a wait for pods or people
  bool poll = false;
  std::set<std::string> wanted_divided = {};  // UUIDs
  bool unusable = false;                      // a MIG device exists, but containers cannot get it
};

void MigLayouts::Update(const resources::Inputs& in, const ledger::Ledger& ledger,
                        std::vector<Job>& jobs, std::vector<Condition>& conditions) {
  Pass pass{in, ledger, jobs, conditions, deps_.clock.Now()};
  if (!started_ && !in.machine->gpus.empty()) started_ = pass.now;
  const Duration age = pass.now - started_.value_or(pass.now);
  for (const inventory::Gpu& gpu : in.machine->gpus) {
    if (gpu.mig_setup && *gpu.mig_setup && !(*gpu.mig_setup)->profiles.empty()) {
      memory_.profiles.try_emplace(gpu.pci_id, (*gpu.mig_setup)->profiles);
    }
  }
  Choose(in.settings);
  status_.reset();
  not_ready_.clear();
  managed_.clear();
  const bool waits = choice_.lacks_labels && (in.settings.mig.from_label || age < kLabelsPatience);
  if (waits) {
    conditions.push_back(
        {.reason = Reason::kMigChangePending,
         .message = "the MIG layout waits for the labels of the node",
         .next_step =
             in.settings.cluster.agent_dir.empty()
                 ? "only ndp's agent reads labels, and this pod has none: remove MIG_FROM_LABEL"
                 : "if this lasts, check --agent-dir and the log of `ndp-kube agent`",
         .cause = Cause::kTransition,
         .remedy = Remedy::kWait});
    pass.soon = in.settings.mig.expects_labels &&
                std::ranges::any_of(in.machine->gpus, [](const inventory::Gpu& gpu) {
                  return gpu.mig_mode.has_value();
                });
  } else if (choice_.layout && !choice_.manager.empty()) {
    conditions.push_back(
        {.reason = Reason::kMigManagerRuns,
         .message = "ndp leaves the MIG layout to NVIDIA's MIG manager: " + choice_.manager,
         .next_step = "set that label to false or disable that service, or remove ndp's layout"});
  } else if (choice_.layout) {
    Follow(pass);
  }
  if (!waits && !status_) record_.ForgetLayout();
  TrackDivided(pass);
  WithholdDivided(pass);
  if (waits) not_ready_.clear();  // a layout may still come
  // The update that ends a round still blocks its devices.
  delays_first_list_ = started_ && age < kFirstListPatience &&
                       (pass.soon || (delays_first_list_ && deps_.maintenance.in_round()));
  timer_.Cancel();
  if (pass.poll || delays_first_list_) timer_ = deps_.loop.After(kMigPoll, deps_.changed);
}

void MigLayouts::Choose(const config::Settings& settings) {
  if (std::exchange(watched_, settings.mig) != settings.mig) {
    const auto start_over = [this] {
      next_choice_ = {};
      failures_.clear();
      trial_refusal_.reset();
      deps_.changed();
    };
    start_over();
    if (!places_file_) {
      places_file_.emplace(
          deps_, store::File(store::Id::kMigPlaces, {.plugins = settings.plugin.socket_dir}));
    }
    places_file_->Flush();
    if (!places_file_->pending()) memory_.places = MigPlacesFromDoc(places_file_->Load());
    if (!memory_.places.empty()) places_file_->Keep(MigPlacesToDoc(memory_.places));
    watches_.clear();
    for (const std::string& file : {settings.mig.config_file, MigLabelsPath(settings)}) {
      if (file.empty() || !settings.mig.on()) continue;
      watches_.push_back(
          std::make_unique<os::FileWatch>(deps_.loop, deps_.directories, file, start_over,
                                          [file] { return config::ReadConfigFile(file); }));
    }
  }
  if (deps_.clock.Now() < next_choice_) return;
  next_choice_ = deps_.clock.Now() + settings.plugin.rescan_interval;
  choice_ = ReadMigChoice(settings);
}

Status MigLayouts::Ready() const {
  return not_ready_.empty() ? Status() : Error(Code::kUnavailable, not_ready_);
}

void MigLayouts::Follow(Pass& pass) {
  followed_ = choice_.name;
  Result<MigPlan> chosen = PlanChoice(pass);
  const bool refused = !chosen.ok();
  const MigPlan plan = refused ? Refuse(chosen.error(), pass) : *std::move(chosen);
  const GpuPlan* trial = ChooseTrial(plan, pass);
  const bool done = std::ranges::all_of(plan.gpus, &GpuPlan::done);
  pass.alone = done || !deps_.maintenance.others_run();
  managed_ = plan.named;
  for (const GpuPlan& each : plan.gpus) {
    if (each.enable) pass.wanted_divided.insert(each.gpu.uuid);
    if (trial == nullptr) trials_.erase(each.gpu.uuid);
    CreateNodes(each.gpu, pass);
    const bool waits = trial != nullptr && trial != &each;
    AddGpu(each, waits ? "until one GPU is in MIG mode and lists its profiles" : "", pass);
  }
  AddUnplanned(plan, pass);
  if (trial != nullptr) trials_.insert(trial->gpu.uuid);
  UndoTrials(pass);
  RememberPlaces(plan, pass);
  std::erase_if(failures_, [this](const auto& entry) {
    return !managed_.contains(entry.first) && !trials_.contains(entry.first);
  });
  // Not only when all GPUs have it: one of them may be faulty or held for weeks.
  if (!refused && trial == nullptr && pass.alone && !pass.soon &&
      std::ranges::any_of(plan.gpus, &GpuPlan::done)) {
    record_.SetLayout(choice_.name, **choice_.layout);
  }
  const bool failed = refused || !failures_.empty() || !plan.unreadable.empty() || pass.unusable;
  const bool settled = done && plan.complete && !pass.soon;
  status_ = {choice_.name, failed    ? report::kMigFailed
                           : settled ? report::kMigSuccess
                                     : report::kMigPending};
}

Result<MigPlan> MigLayouts::PlanChoice(const Pass& pass) {
  if (!choice_.layout->ok()) return choice_.layout->error();
  auto plan = PlanMig(**choice_.layout, pass.in.settings.common.mig_strategy, *pass.in.machine,
                      pass.ledger.holders, memory_);
  if (!plan.ok() && !trials_.empty()) trial_refusal_ = plan.error();
  if (plan.ok() && trial_refusal_ && std::ranges::any_of(plan->gpus, &GpuPlan::lacks_profiles)) {
    return *trial_refusal_;
  }
  return plan;
}

MigPlan MigLayouts::Refuse(const Error& why, Pass& pass) {
  not_ready_ =
      fmt::format("the MIG layout {} is refused: {}", OneLine(choice_.name), why.message());
  MigPlan plan;
  std::string outcome = "the GPUs stay as they are";
  if (const auto last = record_.Layout(); last.ok()) {
    auto fitting = PlanMig(*last, pass.in.settings.common.mig_strategy, *pass.in.machine,
                           pass.ledger.holders, memory_, Misfits::kLeaveOut);
    if (fitting.ok() && !fitting->named.empty()) {
      plan = *std::move(fitting);
      followed_ = OneLine(record_.name());
      outcome = fmt::format("the node keeps the layout {} as it last worked", followed_);
    }
  }
  pass.conditions.push_back(
      {.reason = Reason::kMigLayoutRefused,
       .message = not_ready_ + "; " + outcome,
       .next_step = "correct the layout, its file or migStrategy, as the message says"});
  return plan;
}

// If the driver lists profiles only in MIG mode, one GPU goes first: a free and good one, if there
// is one.
const GpuPlan* MigLayouts::ChooseTrial(const MigPlan& plan, const Pass& pass) const {
  const GpuPlan* trial = nullptr;
  for (const GpuPlan& each : plan.gpus) {
    if (!each.lacks_profiles) continue;
    trial = &each;
    // If its mode is pending, the others get theirs too, so that one reboot is enough.
    if (!each.gpu.mig_mode->pending && !failures_.contains(each.gpu.uuid) &&
        pass.ledger.PodsOf(each.StepTargets(), {}).empty() &&
        TroubleOf(each.gpu.uuid, pass.in.conditions).empty()) {
      break;
    }
  }
  return trial;
}

void MigLayouts::AddUnplanned(const MigPlan& plan, Pass& pass) const {
  // With `single`, a GPU that is offered in another layout would block all the others.
  const bool blocks =
      pass.in.settings.common.mig_strategy == config::MigStrategy::kSingle && !plan.gpus.empty();
  for (const auto& [uuid, why] : plan.unreadable) {
    pass.conditions.push_back({.target = {.gpu = uuid},
                               .reason = Reason::kMigChangeFailed,
                               .message = "its MIG setup cannot be read: " + why,
                               .next_step = "look for NVRM messages in the kernel log",
                               .blocks = blocks});
  }
  for (const auto& [uuid, why] : plan.left_out) {
    pass.conditions.push_back(
        {.target = {.gpu = uuid},
         .reason = Reason::kMigLayoutRefused,
         .message = fmt::format("the GPU cannot get the MIG layout {}: {}", followed_, why),
         .next_step = "change the layout, or exclude the GPU",
         .blocks = blocks});
  }
}

void MigLayouts::TrackDivided(Pass& pass) {
  const bool is_current = deps_.machine.session().scanned() && !deps_.maintenance.in_round();
  for (const inventory::Gpu& gpu : pass.in.machine->gpus) {
    // Before the change begins, because we may be killed during it.
    if (pass.wanted_divided.contains(gpu.uuid)) {
      record_.SetDivided(gpu.uuid, true);
    } else if (is_current && gpu.mig_mode == nvml::MigMode{false, false}) {
      record_.SetDivided(gpu.uuid, false);
    }
  }
  // In an upgrade that is taken back, the record must stay that of the old instance.
  if (record_.unsaved() && !deps_.maintenance.others_run()) record_.Save();
  if (const auto trouble = record_.trouble()) pass.conditions.push_back(*trouble);
}

// After a rollback to settings without MIG. GPUs that another program has divided are offered, as
// by NVIDIA's plugin.
void MigLayouts::WithholdDivided(Pass& pass) {
  if (pass.in.settings.common.mig_strategy != config::MigStrategy::kNone) return;
  for (const inventory::Gpu& gpu : pass.in.machine->gpus) {
    if (!gpu.mig_enabled() || !gpu.excluded.empty() || !record_.IsDivided(gpu.uuid)) continue;
    if (managed_.contains(gpu.uuid)) continue;  // the layout turns MIG off
    const Condition unusable{
        .target = {.gpu = gpu.uuid},
        .reason = Reason::kMigModeIgnored,
        .message =
            "an earlier MIG layout has left the GPU in MIG mode, so containers cannot use it whole",
        .next_step = "set migStrategy to mixed, or mig.layout to all-disabled",
        .blocks = true};
    pass.conditions.push_back(unusable);
    if (not_ready_.empty()) {
      not_ready_ = fmt::format("GPU {}: {}; {}", gpu.index, unusable.message, unusable.next_step);
    }
  }
}

void MigLayouts::UndoTrials(Pass& pass) {
  std::erase_if(trials_, [&](const std::string& uuid) {
    if (managed_.contains(uuid)) return false;
    const inventory::Gpu* gpu = pass.in.machine->FindUuid(uuid);
    if (gpu == nullptr || !gpu->mig_mode || !gpu->mig.empty()) return true;
    const GpuPlan off{.gpu = *gpu};
    AddGpu(off, "", pass);
    return off.done();
  });
}

void MigLayouts::AddGpu(const GpuPlan& plan, std::string obstacle, Pass& pass) {
  const std::string& uuid = plan.gpu.uuid;
  if (failures_.contains(uuid) &&
      (!plan.has_step() || (failures_[uuid].mode_pending && !plan.switches_mode()))) {
    failures_.erase(uuid);
  }
  if (plan.done()) return;
  Job job = JobFor(plan, pass.in.settings);
  if (!plan.changes.destroy_later.empty()) {
    // This one only waits. When its pods have ended, the next plan has a step for their instances.
    Job later = job;
    later.id += " later";
    later.targets = plan.LaterTargets();
    pass.jobs.push_back(std::move(later));
  }
  if (!plan.has_step()) return;
  if (const auto failure = failures_.find(uuid); failure != failures_.end()) {
    AddForTargets(MigFailure(plan, What(), failure->second.why), uuid, job.targets,
                  pass.conditions);
    if (pass.now < failure->second.retry_at) {
      pass.poll = true;
      return;
    }
  }
  if (std::string trouble = TroubleOf(uuid, pass.in.conditions); !trouble.empty()) {
    // A GPU joins the fabric only while it has no instances. So old ones go, and new ones wait.
    if ((!plan.enable || !plan.changes.destroy.empty()) &&
        TroubleOf(uuid, pass.in.conditions, /*needs_fabric=*/false).empty()) {
      GpuPlan clearing = plan;
      clearing.changes.create.clear();
      job = JobFor(clearing, pass.in.settings);
    } else {
      obstacle = std::move(trouble);
    }
  }
  if (!obstacle.empty()) {
    return AddForTargets({.reason = job.reason,
                          .message = What() + " waits " + obstacle,
                          .cause = Cause::kTransition,
                          .remedy = Remedy::kWait},
                         uuid, job.targets, pass.conditions);
  }
  pass.soon =
      pass.soon || (pass.alone && !failures_.contains(uuid) && HoldersAreKnown(uuid, pass.ledger) &&
                    pass.ledger.PodsOf(job.targets, {}).empty());
  pass.jobs.push_back(std::move(job));
}

Job MigLayouts::JobFor(const GpuPlan& plan, const config::Settings& settings) {
  const auto done = [this, plan,
                     first_pause = settings.plugin.rescan_interval](const Status& acted) {
    const auto machine = deps_.machine.state();
    const Status result = acted.ok() ? VerifyMigStep(plan, *machine) : acted;
    if (result.ok()) {
      failures_.erase(plan.gpu.uuid);
      return;
    }
    const inventory::Gpu* gpu = machine->FindUuid(plan.gpu.uuid);
    Failure& failure = failures_[plan.gpu.uuid];
    failure.why = result.error().message();
    failure.mode_pending = gpu != nullptr && gpu->mig_enabled() != plan.enable;
    failure.pause = std::min(std::max(2 * failure.pause, first_pause), kLongestMigPause);
    failure.retry_at = deps_.clock.Now() + failure.pause;
  };
  const ResetSteps reset{.clock = deps_.clock,
                         .file = resets_file_,
                         .driver_root = settings.common.driver_root_ctr_path,
                         .uuid = plan.gpu.uuid,
                         .pci_bus_id = plan.gpu.pci_bus_id,
                         .deployment = settings.plugin.deployment};
  return {.id = fmt::format("mig {} {}", plan.gpu.uuid, plan.Text()),
          .gpu = plan.gpu.uuid,
          .targets = plan.StepTargets(),
          .reason = Reason::kMigChangePending,
          .what = What(),
          .next_step = "end or delete the pods that hold these devices, if any; ndp evicts no pod",
          .act = [plan, reset](int lock_fd) { return RunMigStep(plan, reset, lock_fd); },
          .done = done};
}

// If this fails and containers need the node, the device has a condition that says so.
void MigLayouts::CreateNodes(const inventory::Gpu& gpu, Pass& pass) {
  for (const inventory::MigDevice& mig : gpu.mig) {
    pass.unusable = pass.unusable || !mig.trouble.empty();
    for (const std::string& node : mig.device_nodes) {
      if (!node.starts_with("/dev/nvidia-caps/") || pass.in.machine->device_nodes.contains(node)) {
        continue;
      }
      if (!deps_.machine.session().open()) continue;  // the device may be gone
      const Status created = CreateCapabilityNode(pass.in.settings.common, node);
      pass.soon = pass.soon || created.ok();
      if (created.ok()) continue;
      const Condition* why =
          pass.in.conditions.Blocking({"", gpu.uuid, mig.gpu_instance, mig.compute_instance});
      pass.unusable = pass.unusable || (why != nullptr && why->is_fault());
      if (std::exchange(warned_of_nodes_, true)) continue;
      log::Warning("cannot create the nodes of MIG devices", {{"why", created.error().message()}});
    }
  }
}

void MigLayouts::RememberPlaces(const MigPlan& plan, Pass& pass) {
  bool changed = false;
  for (const GpuPlan& each : plan.gpus) {
    // Not while a step is due: after a boot the GPU is empty.
    if (each.has_step() || memory_.places[each.gpu.uuid] == each.changes.keep) continue;
    memory_.places[each.gpu.uuid] = each.changes.keep;
    changed = true;
  }
  if (changed) places_file_->Save(MigPlacesToDoc(memory_.places));
  if (const auto trouble = places_file_->trouble()) pass.conditions.push_back(*trouble);
}

Result<MigPlan> MigLayouts::Preview(const config::Settings& settings,
                                    const inventory::MachineState& machine,
                                    const ledger::Ledger& ledger) const {
  const MigChoice choice = ReadMigChoice(settings);
  if (!choice.layout || !choice.manager.empty()) return MigPlan();
  if (!choice.layout->ok()) return choice.layout->error();
  return PlanMig(**choice.layout, settings.common.mig_strategy, machine, ledger.holders, memory_)
      .Context("MIG layout " + choice.name);
}

}  // namespace ndp::maintenance
