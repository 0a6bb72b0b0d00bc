#include "maintenance/resets.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <ranges>
#include <thread>

#include "base/log.h"
#include "inventory/selection.h"

namespace ndp::maintenance {
namespace {

constexpr Duration kRetryAfter = std::chrono::seconds(10);
constexpr Duration kLongestPause = std::chrono::hours(1);
// How long a failure is shown if the GPU works.
constexpr Duration kFailureShown = std::chrono::hours(1);

Error Refusal(std::string why) { return {Code::kUnsupported, std::move(why)}; }

bool WasResetTooOften(const ResetRecord& record, WallTime now) {
  return record.automatic.size() >= kAutoResetsPerDay &&
         record.automatic.front() > now - std::chrono::days(1);
}

// Of a reset that has no result yet: whether nvidia-smi has done it.
bool HasWorked(const ResetRecord& record) {
  return record.reset_at && (!record.ended || *record.reset_at > *record.ended);
}

// Before Ampere, GPUs with NVLinks between them can only be reset together.
Status CheckLinks(const inventory::Gpu& gpu, const inventory::MachineState& machine) {
  if (gpu.compute_capability && gpu.compute_capability->first >= kAmpereCapability) return {};
  std::vector<unsigned> linked;
  for (const inventory::Gpu& other : machine.gpus) {
    if (other.uuid == gpu.uuid) continue;
    if (machine.links == nullptr) {
      return Error(Code::kUnavailable, "its NVLinks have not been read yet; try again soon");
    }
    const auto pair = machine.links->pairs.find({gpu.uuid, other.uuid});
    if (pair != machine.links->pairs.end() &&
        (pair->second.nvlinks > 0 || pair->second.had_nvlinks)) {
      linked.push_back(other.index);
    }
  }
  if (linked.empty()) return {};
  return Refusal(
      fmt::format("it has NVLinks to GPU {}, and before Ampere linked GPUs can only be "
                  "reset together; drain and reboot the node",
                  fmt::join(linked, ", ")));
}

// The most important one of the GPU or of the whole node.
template <typename Matches>
const Condition* FindCondition(const Conditions& conditions, const std::string& uuid,
                               Matches matches) {
  for (const Condition& each : std::views::join(std::views::values(conditions.all()))) {
    if ((each.target.gpu == uuid || each.target == Target{}) && matches(each)) return &each;
  }
  return nullptr;
}

}  // namespace

Result<const inventory::Gpu*> FindGpuToReset(const inventory::MachineState& machine,
                                             const std::string& name) {
  const inventory::Gpu* gpu = machine.Find(name);
  if (gpu == nullptr) {
    return Error(Code::kNotFound,
                 fmt::format("no GPU '{}'; give a UUID, an index or a PCI address", name));
  }
  if (gpu->uuid != name && gpu->Has(name)) {
    return Refusal(fmt::format("a MIG device cannot be reset, only its whole GPU {}", gpu->index));
  }
  NDP_TRY(inventory::CheckNameIsClear(machine, name));
  return gpu;
}

Resets::Resets(Deps deps, const config::Settings& settings)
    : deps_(std::move(deps)),
      rounds_(settings.plugin.socket_dir),
      file_(store::PlaceOf(settings.plugin.socket_dir, settings.common.host_root)) {}

void Resets::Update(const ResetInputs& in, std::vector<Job>& jobs,
                    std::vector<Condition>& conditions) {
  auto records = file_.Read();
  if (!records.ok() || deps_.clock.Now() < paused_until_) {
    conditions.push_back({.reason = Reason::kResetsNotSaved,
                          .message = "no GPU can be reset: " +
                                     (records.ok() ? write_error_ : records.error().message()),
                          .next_step = "make the kubelet's device-plugins directory writable; "
                                       "remove the file if it is damaged"});
    return;
  }
  if (records->empty() && !in.settings.health.recovery.auto_reset) return;
  for (const inventory::Gpu& gpu : in.ledger.machine->gpus) {
    const ResetRecord& record = (*records)[gpu.uuid];
    AddConditions(gpu.uuid, record, conditions);
    const bool just_reset =
        record.reset_at && std::exchange(told_[gpu.uuid], *record.reset_at) != record.reset_at;
    if (just_reset) deps_.machine.OnReset(gpu.uuid, *record.reset_at);
    if (finishing_.contains(gpu.uuid)) continue;

    if (record.state == ResetState::kWaiting) {
      const ResetSteps steps = StepsOf(in, gpu, record.id);
      const Status possible = CheckGpu(gpu);
      possible.ok() ? jobs.push_back(JobOf(steps)) : Finish(steps, possible);
    } else if (record.state == ResetState::kRunning || record.restore_persistence) {
      if (rounds_.Current()) continue;
      const ResetSteps steps = StepsOf(in, gpu, record.id);
      if (record.restore_persistence || !HasWorked(record)) {
        CleanUp(steps, HasWorked(record));
      } else if (!just_reset && !deps_.machine.session().released() &&
                 deps_.machine.Checked(gpu.uuid)) {
        Finish(steps, CheckAfterReset(gpu.uuid));
      }
    } else if (just_reset || !IsDue(in, gpu, record)) {
      continue;
    } else if (const Status allowed = CheckAutomatic(in, gpu, record); !allowed.ok()) {
      conditions.push_back(
          {.target = {.gpu = gpu.uuid},
           .reason = Reason::kAutoResetSkipped,
           .message = "the GPU is not reset automatically: " + allowed.error().message(),
           .next_step =
               WasResetTooOften(record, deps_.clock.Wall())
                   ? "two resets have not repaired it: run NVIDIA's field diagnostic before "
                     "you reset the GPU again"
                   : "see what a reset would do: ndp reset <GPU> --dry-run"});
    } else {
      ResetSteps steps = StepsOf(in, gpu, RandomId());
      steps.automatic = true;
      jobs.push_back(JobOf(steps));
    }
  }
}

void Resets::AddConditions(const std::string& uuid, const ResetRecord& record,
                           std::vector<Condition>& to) const {
  if (record.state == ResetState::kRunning && !rounds_.Current()) {
    to.push_back({.target = {.gpu = uuid},
                  .reason = Reason::kMaintenance,
                  .message = HasWorked(record)
                                 ? "the GPU was reset, and waits for its check"
                                 : "the reset was interrupted; restoring persistence mode",
                  .next_step = deps_.machine.session().released()
                                   ? "run `ndp resume`, so that the GPU can be checked"
                                   : "none: wait a few seconds",
                  .blocks = true,
                  .cause = Cause::kTransition,
                  .remedy = Remedy::kWait});
  }
  if (record.state != ResetState::kFailed) return;
  const bool recent = record.ended > deps_.clock.Now() - kFailureShown;
  if (!recent && !record.restore_persistence && FaultOf(uuid) == nullptr) return;
  to.push_back(
      {.target = {.gpu = uuid},
       .reason = Reason::kResetFailed,
       .message = "the last reset has failed: " + record.error +
                  (record.restore_persistence ? "; persistence mode is still off" : ""),
       .next_step = "remove the cause and run: ndp reset <GPU>; or drain and reboot the node"});
}

const Condition* Resets::FaultOf(const std::string& uuid) const {
  const Condition* worst = nullptr;
  for (const auto& [source, conditions] : deps_.conditions.all()) {
    if (source != ConditionSource::kGpu) continue;
    for (const Condition& each : conditions) {
      if (!each.blocks || each.target.gpu != uuid) continue;
      if (worst == nullptr || each.remedy > worst->remedy) worst = &each;
    }
  }
  return worst;
}

Status Resets::CheckGpu(const inventory::Gpu& gpu) const {
  if (!gpu.excluded.empty()) {
    return Refusal("the configuration excludes it, so ndp does not know who uses it");
  }
  const Condition* fault = FaultOf(gpu.uuid);
  if (fault != nullptr &&
      (fault->remedy == Remedy::kReboot || fault->remedy == Remedy::kBusReset)) {
    return Refusal(
        fmt::format("a reset does not help ({}); drain and reboot the node", fault->message));
  }
  return {};
}

Status Resets::CheckRequest(const ResetInputs& in, const inventory::Gpu& gpu) const {
  if (in.ledger.machine->platform != inventory::Platform::kNvml) {
    return Refusal("nvidia-smi cannot reset the GPUs of Tegra and WSL; reboot the node");
  }
  NDP_TRY(CheckGpu(gpu));
  if (deps_.machine.session().released())
    return Refusal("the driver is released; run `ndp resume` first");
  if (!HoldersAreKnown(gpu.uuid, in.ledger)) {
    return Refusal(
        "it is not known which pods hold it: the kubelet's checkpoint or its MIG devices "
        "cannot be read, or another device plugin has handed out GPUs; see `ndp status`");
  }
  return CheckLinks(gpu, *in.ledger.machine);
}

bool Resets::IsDue(const ResetInputs& in, const inventory::Gpu& gpu,
                   const ResetRecord& record) const {
  const config::Health::Recovery& recovery = in.settings.health.recovery;
  const auto pause = pauses_.find(gpu.uuid);
  if (pause != pauses_.end() && deps_.clock.Now() < pause->second.until) return false;
  const Condition* fault = FaultOf(gpu.uuid);
  return recovery.auto_reset && fault != nullptr && fault->remedy == Remedy::kReset &&
         (!record.ended || *record.ended <= deps_.clock.Now() - recovery.hold_off);
}

Status Resets::CheckAutomatic(const ResetInputs& in, const inventory::Gpu& gpu,
                              const ResetRecord& record) const {
  if (!in.settings.health.recovery.enabled) return Refusal("health.recovery.enabled is false");
  const auto is_fence = [](const Condition& each) {
    return each.blocks && each.cause == Cause::kOperator;
  };
  if (FindCondition(deps_.conditions, gpu.uuid, is_fence) != nullptr)
    return Refusal("it is fenced");
  if (WasResetTooOften(record, deps_.clock.Wall())) {
    return Refusal("that was tried twice in 24 hours");
  }
  if (gpu.mig_enabled() && !in.restores_mig(gpu)) {
    return Refusal("that would destroy its MIG devices, and no layout would create them again");
  }
  return CheckRequest(in, gpu);
}

ResetSteps Resets::StepsOf(const ResetInputs& in, const inventory::Gpu& gpu,
                           const std::string& id) const {
  ResetSteps steps{.clock = deps_.clock,
                   .file = file_,
                   .driver_root = in.settings.common.driver_root_ctr_path,
                   .host_root = in.settings.common.host_root,
                   .device_nodes = gpu.device_nodes,
                   .uuid = gpu.uuid,
                   .pci_bus_id = gpu.pci_bus_id,
                   .id = id,
                   .deployment = in.settings.plugin.deployment};
  const std::filesystem::path mps_root = in.settings.plugin.mps_root_ctr_path;
  for (const resources::Resource& resource : in.resources.resources) {
    for (const resources::Device& device : resource.devices) {
      if (device.mps && device.gpu_uuid == gpu.uuid)
        steps.mps_pipe = mps_root / resource.name / "pipe";
    }
  }
  return steps;
}

Status Resets::CheckAfterReset(const std::string& uuid) const {
  const Condition* fault = FindCondition(deps_.conditions, uuid, [](const Condition& each) {
    return each.reason == Reason::kDriverUnavailable;
  });
  if (fault == nullptr) fault = FaultOf(uuid);
  // Some faults end only a while after a reset. The GPU stays Unhealthy until then.
  if (fault == nullptr || fault->reason.properties().outlasts_reset) return {};
  return Error(Code::kInternal, "the GPU does not work after it: " + fault->message);
}

Job Resets::JobOf(const ResetSteps& steps) {
  const auto verify = [this, steps](const Status& result) {
    if (result.ok()) {
      pauses_.erase(steps.uuid);
    } else if (steps.automatic) {
      // Such an attempt may not count, and each one closes the driver.
      Pause& pause = pauses_[steps.uuid];
      pause.length = std::clamp(2 * pause.length, kRetryAfter, kLongestPause);
      pause.until = deps_.clock.Now() + pause.length;
    }
    Finish(steps, result.ok() ? CheckAfterReset(steps.uuid) : result);
  };
  return {.id = "reset " + (steps.automatic ? steps.uuid : steps.id),
          .gpu = steps.uuid,
          .targets = {{.gpu = steps.uuid}},
          .reason = Reason::kResetWaits,
          .what = steps.automatic ? "the automatic reset" : "the reset",
          .next_step =
              steps.automatic
                  ? "end the pods that hold the GPU, if any"
                  : "end the pods that hold the GPU, if any; to give up: ndp reset <GPU> --cancel",
          .act = [steps](int lock_fd) { return steps.Run(lock_fd); },
          .done = verify};
}

void Resets::Finish(const ResetSteps& steps, const Status& result, Duration waited) {
  const Status stored = steps.Finish(result);
  if (!stored.ok() && stored.error().code() == Code::kUnavailable &&
      waited < ResetFile::kLockPatience) {
    constexpr Duration kPause = std::chrono::milliseconds(20);
    finishing_[steps.uuid] = deps_.loop.After(
        kPause, [this, steps, result, waited = waited + kPause] { Finish(steps, result, waited); });
    return;
  }
  if (result.ok()) log::Info("GPU was reset", {{"gpu", steps.uuid}});
  finishing_.erase(steps.uuid);
  if (!stored.ok()) {
    write_error_ = stored.error().message();
    paused_until_ = deps_.clock.Now() + kRetryAfter;
  }
  deps_.changed();
}

void Resets::CleanUp(const ResetSteps& steps, bool has_worked) {
  MonoTime& next = next_cleanup_[steps.uuid + steps.id];
  if (deps_.clock.Now() < next) return;
  const bool first = std::exchange(next, MonoTime::max()) == MonoTime();
  std::thread([this, first, has_worked, steps = steps, loop = deps_.loop.poster()] {
    const Status restored = steps.RestorePersistence();
    if (!restored.ok() && first) {
      log::Warning("cannot turn persistence mode on again",
                   {{"gpu", steps.uuid}, {"why", restored.error().message()}});
    }
    loop.Post([this, steps, has_worked, restored] {
      next_cleanup_[steps.uuid + steps.id] = deps_.clock.Now() + kRetryAfter;
      if (has_worked && restored.ok()) return deps_.changed();  // the check comes next
      Finish(steps, has_worked
                        ? restored
                        : Error(Code::kInternal, "the plugin was stopped in the middle of it"));
    });
  }).detach();
}

Status Resets::Request(const ResetInputs& in, const inventory::Gpu& gpu) {
  NDP_TRY(CheckRequest(in, gpu));
  NDP_TRY(NvidiaSmi::Find(in.settings.common.driver_root_ctr_path, gpu.pci_bus_id,
                          in.settings.plugin.deployment));
  deps_.changed();
  return file_.Change(gpu.uuid, [](ResetRecord& record) {
    if (record.state == ResetState::kWaiting || record.state == ResetState::kRunning)
      return Status();
    record.id = RandomId();
    record.state = ResetState::kWaiting;
    return Status();
  });
}

Status Resets::Cancel(const inventory::Gpu& gpu) {
  deps_.changed();
  return file_.Change(gpu.uuid, [](ResetRecord& record) -> Status {
    if (record.state == ResetState::kRunning)
      return Refusal("the reset has begun, and cannot be cancelled");
    if (record.state != ResetState::kWaiting && record.state != ResetState::kFailed) {
      return Refusal("no `ndp reset` waits for it; a fence stops an automatic reset");
    }
    record.state = ResetState::kNone;
    return {};
  });
}

Result<ResetProgress> Resets::Progress(const inventory::Gpu& gpu) const {
  NDP_TRY(ResetRecords records, file_.Read());
  const ResetRecord& record = records[gpu.uuid];
  if (record.state == ResetState::kNone)
    return ResetProgress{record.state, "the reset was cancelled"};
  const Condition* busy = FindCondition(deps_.conditions, gpu.uuid, [](const Condition& each) {
    return each.reason == Reason::kMaintenance || each.reason == Reason::kResetWaits;
  });
  if (busy != nullptr && busy->is_fault()) {
    return ResetProgress{ResetState::kFailed, busy->message + "; " + busy->next_step};
  }
  if (record.state == ResetState::kFailed) {
    return ResetProgress{record.state, "the reset has failed: " + record.error};
  }
  // Also if another instance has done it, and this one still checks the GPU.
  if (busy != nullptr) return ResetProgress{ResetState::kRunning, busy->message};
  if (record.state != ResetState::kDone) return ResetProgress{record.state, ""};
  const Condition* other = deps_.conditions.Blocking({.gpu = gpu.uuid});
  std::vector<std::string> warnings;
  for (const auto& [source, conditions] : deps_.conditions.all()) {
    for (const Condition& each : conditions) {
      if (each.target.gpu != gpu.uuid || each.blocks) continue;
      if (other == nullptr && each.reason == Reason::kNotOffered) other = &each;
      // These two are about what ndp may ask the driver, not about the GPU.
      if (source == ConditionSource::kGpu && each.reason != Reason::kEventsNotWatched &&
          each.reason != Reason::kNoPermission) {
        warnings.push_back(each.message);
      }
    }
  }
  std::string message = other != nullptr
                            ? "reset and checked, but not offered yet: " + other->message
                        : warnings.empty() ? "reset, checked and Healthy"
                                           : "reset, checked and offered";
  if (!warnings.empty()) message += fmt::format("; still wrong: {}", fmt::join(warnings, "; "));
  return ResetProgress{record.state, std::move(message)};
}

void Resets::Plan(const ResetInputs& in, const inventory::Gpu& gpu, const ledger::PodNames& names,
                  std::function<void(const ResetPlan&)> done) const {
  ResetPlan plan{.steps = {"keep new pods off the GPU, and wait until no pod holds it",
                           "close the driver; the other GPUs keep their pods and take new ones, "
                           "but are not watched meanwhile"}};
  if (const Status allowed = CheckRequest(in, gpu); !allowed.ok())
    plan.obstacles.push_back(allowed.error().message());
  if (const auto records = file_.Read(); !records.ok())
    plan.obstacles.push_back(records.error().message());
  if (const std::string pods = HoldersOf({{.gpu = gpu.uuid}}, in.ledger, names); !pods.empty()) {
    plan.obstacles.push_back("it would wait for " + pods);
  }
  if (deps_.maintenance.others_run()) {
    plan.obstacles.emplace_back("it would wait until only one device plugin runs on this node");
  }
  // nvidia-smi opens the driver.
  if (deps_.machine.session().released() || rounds_.Current()) {
    plan.steps.clear();
    plan.obstacles.emplace_back("other maintenance is under way, so nvidia-smi was not asked");
    return done(plan);
  }
  std::thread([plan, steps = StepsOf(in, gpu, ""), done = std::move(done),
               loop = deps_.loop.poster()]() mutable {
    steps.Describe(plan);
    plan.steps.emplace_back("open the driver, check the GPU, and offer it again");
    loop.Post([plan, done = std::move(done)] { done(plan); });
  }).detach();
}

}  // namespace ndp::maintenance
