// The invariants of the model. Each violation begins with its number.
#include <fmt/format.h>

#include <algorithm>

#include "report/mig_labels.h"
#include "testing/model/model_node.h"

namespace ndp::maintenance {
namespace {

bool IsUnfinished(const ResetRecords& records, const std::string& gpu) {
  const auto record = records.find(gpu);
  return record != records.end() && (record->second.state == ResetState::kWaiting ||
                                     record->second.state == ResetState::kRunning);
}

}  // namespace

void ModelNode::Violate(const std::string& what) {
  if (violation_.empty()) violation_ = what;
}

// The layout that the GPUs should get; null if they stay as they are.
const ModelLayout* ModelNode::InForce(const Instance& instance) const {
  const config::MigStrategy strategy = instance.settings.common.mig_strategy;
  if (!instance.layout->choice.layout) return nullptr;
  if (instance.layout->FitsWith(strategy)) return instance.layout;
  for (const ModelLayout& last : ModelLayouts()) {
    if (last.choice.name != instance.state.layouts.record().name) continue;
    return last.choice.layout && last.FitsWith(strategy) ? &last : nullptr;
  }
  return nullptr;
}

// An earlier release may have applied this layout, so the GPU that it names may keep it.
bool ModelNode::IsInDoubt(const Instance& instance) const {
  const MigRecord& record = instance.state.layouts.record();
  return instance.layout->choice.name == "wrong-index" && record.name.empty() &&
         !record.divided.empty();
}

// Nothing is wrong with the GPU, nobody wants it reset, and the instance knows how it is.
bool ModelNode::IsGood(const Instance& instance, const Gpu& gpu) const {
  return gpu.fault == ModelFault::kNone && gpu.known == ModelFault::kNone && !gpu.fenced &&
         !gpu.reads_hang && !IsUnfinished(resets_, gpu.uuid) &&
         !instance.changed_lately.contains(gpu.uuid) &&
         (instance.scan.versions[gpu.index] == gpu.version ||
          (instance.scan.versions[gpu.index] == -2 &&
           last_seen_.versions[gpu.index] == gpu.version && released_));
}

bool ModelNode::IsOffered(const Instance& instance, const Gpu& gpu) const {
  const bool is_whole = !gpu.mode.current;
  if (!is_whole && instance.settings.common.mig_strategy == config::MigStrategy::kNone) return true;
  for (const std::string& uuid : is_whole ? std::vector{gpu.uuid} : gpu.MigUuids()) {
    const auto listed = instance.list->find(uuid);
    if (listed == instance.list->end()) return false;
    // A pod from before a change may have the device in another way.
    const auto is_in_the_way = [&](const Holder& each) {
      const bool same_way = each.device == uuid && each.is_claim == instance.gate_open &&
                            (each.is_claim || each.resource == listed->second.resource);
      return each.holds && !each.admin && Overlap(each, uuid, gpu.index) && !same_way;
    };
    if (listed->second.unhealthy_since && std::ranges::none_of(holders_, is_in_the_way) &&
        !IsDisputed(instance, uuid, gpu.index)) {
      return false;
    }
  }
  return true;
}

void ModelNode::CheckStart(const Instance& instance, const Job& job) {
  const Gpu& gpu = GpuOf(job.gpu);
  if (instances_.size() > 1) Violate("1: a job begins beside another instance");
  if (released_) Violate("1: a job begins while the driver is released");
  if (!driver_loaded_) Violate("1: a job begins while the driver is unloaded");
  if (const Reset* reset = std::get_if<Reset>(&job.work)) {
    if (reset->automatic ? gpu.known == ModelFault::kNone || gpu.fenced || !auto_reset_
                         : !IsUnfinished(resets_, gpu.uuid)) {
      Violate("2: nobody wants the reset of " + gpu.uuid);
    }
    if (HasOldSession(instance)) Violate("1: a reset begins while the driver is open");
    return;
  }
  if (HasOldSession(instance)) {
    Note("a job runs beside a hanging call");
    if (!job.targets.empty() && (gpu.ampere || !gpu.instances.empty())) {
      Violate("1: a step destroys or resets while the driver is open");
    }
  }
  if (gpu.fenced || gpu.known != ModelFault::kNone) {
    Violate("1: a layout changes " + gpu.uuid + ", which is fenced or faulty");
  }
  const ModelLayout* layout = InForce(instance);
  const bool ends_trial = gpu.hides_profiles && gpu.instances.empty();
  if (layout != nullptr ? gpu.Has(layout->Of(gpu)) : !IsInDoubt(instance) && !ends_trial) {
    Violate("2: a layout changes " + gpu.uuid + ", which needs no change");
  }
}

void ModelNode::CheckChange(const Gpu& gpu, const std::vector<std::string>& uuids, bool whole) {
  const auto changes = [&](const std::string& device) {
    return std::ranges::count(uuids, device) > 0 || (whole && device == gpu.uuid);
  };
  for (const Holder& holder : holders_) {
    if (holder.holds && (changes(holder.device) || holder.device == gpu.uuid)) {
      Violate(fmt::format("1: {} is changed while {} holds it", holder.device, holder.uid));
    }
  }
  for (const Instance& instance : instances_) {
    if (!instance.list) continue;
    for (const auto& [device, listed] : *instance.list) {
      if (!listed.unhealthy_since && changes(device)) {
        Violate("1: " + device + " is changed while it is offered");
      }
    }
  }
}

void ModelNode::CheckOffered(const Instance& instance) {
  for (const auto& [device, listed] : *instance.list) {
    if (listed.unhealthy_since) continue;
    const Gpu& gpu = gpus_[listed.gpu];
    if (device == gpu.uuid ? gpu.mode.current && gpu.divided_by_ndp
                           : std::ranges::count(gpu.MigUuids(), device) == 0) {
      Violate("4: " + device + " is offered, but ndp has made it unusable");
    }
  }
  if (IsInDoubt(instance) || instance.gate_waits) return;
  const ModelLayout* layout = InForce(instance);
  if (layout == nullptr && instance.settings.common.mig_strategy == config::MigStrategy::kSingle) {
    // Then GPUs of different kinds block each other, unless they have trouble of their own.
    std::set<std::string> kinds;
    for (const inventory::Gpu& seen : instance.ledger.machine->gpus) {
      const Gpu& gpu = gpus_[seen.index];
      if (gpu.fenced || gpu.known != ModelFault::kNone) continue;
      if (!seen.mig_enabled()) kinds.insert("whole");
      for (const inventory::MigDevice& mig : seen.mig) kinds.insert(mig.profile);
    }
    if (kinds.size() > 1) return;
  }
  for (const Gpu& gpu : gpus_) {
    const bool needs_change =
        layout != nullptr ? !gpu.Has(layout->Of(gpu)) : gpu.mode.current != gpu.mode.pending;
    if (!needs_change && IsGood(instance, gpu) && !IsOffered(instance, gpu)) {
      Violate("2: " + gpu.uuid + " is good and needs no change, but is not offered");
    }
  }
}

// After a boot the kubelet fails pods whose devices are not in the first list.
void ModelNode::CheckFirstList(const Instance& instance) {
  const ModelLayout* layout = InForce(instance);
  if (layout == nullptr || !instance.waits_for_layout || instance.step_refused ||
      clock_.Now() - instance.started >= std::chrono::minutes(2)) {
    return;
  }
  for (const Gpu& gpu : gpus_) {
    const auto holds_it = [&](const Holder& each) {
      return each.holds && instance.ledger.machine->gpus[gpu.index].Has(each.device);
    };
    const auto is_claimed = [&](const dra::Claim& claim) {
      return instance.ledger.machine->gpus[gpu.index].Has(UuidOf(claim.devices[0]));
    };
    if (IsGood(instance, gpu) && !gpu.Has(layout->Of(gpu)) &&
        std::ranges::none_of(claims_.claims, is_claimed) &&
        std::ranges::none_of(holders_, holds_it)) {
      Violate("2: the first list does not wait for the layout of " + gpu.uuid);
    }
  }
}

void ModelNode::CheckLayoutReport(const Instance& instance) {
  const ModelLayout& layout = *instance.layout;
  const bool fits = layout.FitsWith(instance.settings.common.mig_strategy);
  if (fits && worked_ != &layout) worked_ = nullptr;
  if (worked_ != nullptr && instance.state.layouts.record().name != worked_->choice.name) {
    Violate("3: the node has forgotten the layout that worked");
  }
  const auto& status = instance.state.layouts.status();
  if (!status) return;
  if (status->state == report::kMigFailed && fits && !instance.step_refused) {
    Violate("4: the layout is reported as failed, but nothing has failed");
  }
  if (status->state != report::kMigSuccess) return;
  if (!fits) Violate("4: a layout that does not fit is reported as a success");
  for (const Gpu& gpu : gpus_) {
    // No scan can show what a round is doing just now.
    if (!gpu.Has(layout.Of(gpu)) && !instance.changed_lately.contains(gpu.uuid)) {
      Violate("4: the layout is reported as a success, but " + gpu.uuid + " lacks it");
    }
  }
  if (instances_.size() == 1) worked_ = &layout;
}

void ModelNode::CheckResetReport(const Reset& reset, const Status& result) {
  const Gpu& gpu = GpuOf(reset.gpu);
  Note(result.ok() ? "a reset has worked" : "a reset has failed",
       result.ok() ? gpu.uuid : gpu.uuid + ": " + result.error().message());
  const bool works = gpu.known == ModelFault::kNone && !gpu.reads_hang;
  if (result.ok() && (gpu.really_reset != reset.id || !works)) {
    Violate("4: the reset of " + gpu.uuid + " is reported as a success");
  }
  if (!result.ok() && gpu.completed == reset.id && works) {
    Violate("4: the reset of " + gpu.uuid + " has worked, but is reported as failed");
  }
}

bool ModelNode::RepairsItself(const Instance& instance, const Gpu& gpu) const {
  if (!auto_reset_ || gpu.known == ModelFault::kBroken || gpu.automatic_resets >= 2) return false;
  const inventory::Gpu& seen = instance.scan.machine->gpus[gpu.index];
  if (!seen.mig_enabled()) return true;
  // If the GPU cannot be read, only its last devices show that a profile is one of its own.
  const ModelLayout* layout = InForce(instance);
  return layout != nullptr && (gpu.readable() || (gpu.Has(layout->Of(gpu)) &&
                                                  seen.mig_devices == gpu.Scan().mig_devices));
}

std::string ModelNode::Unsettled(const Instance& instance) const {
  if (!instance.list) return "there is no list";
  if (instance.offers != instance.settings.dra.api) return "the API does not change";
  if (instance.state.rounds.in_round() || lock_owner_ != nullptr) return "a round does not end";
  if (!claims_.claims.empty()) return claims_.claims[0].uid + " has ended, but stays";
  if (!instance.scanned) return "the driver stays closed";
  if (std::ranges::count(instance.reported, Reason(Reason::kMonitorsPaused), &Condition::reason) >
      0)
    return "monitoring stays paused";
  const ModelLayout* layout = InForce(instance);
  for (const Gpu& gpu : gpus_) {
    if (!IsGood(instance, gpu)) return gpu.uuid + " is not repaired";
    if (!gpu.persistence) return gpu.uuid + " has lost its persistence mode";
    if (layout == nullptr) continue;
    if (!gpu.Has(layout->Of(gpu))) return gpu.uuid + " does not get its layout";
    if (!IsOffered(instance, gpu)) return gpu.uuid + " is not offered";
  }
  const auto& status = instance.state.layouts.status();
  if (!instance.layout->choice.layout) return status ? "there is a state without a layout" : "";
  const bool fits = layout == instance.layout;
  if (!status || status->state != (fits ? report::kMigSuccess : report::kMigFailed)) {
    return "the state of the layout is wrong";
  }
  return instance.state.layouts.Ready().ok() == fits ? "" : "the pod's readiness is wrong";
}

}  // namespace ndp::maintenance
