// The kubelet and the scheduler of the model. Neither knows what the other has given out.
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "dra/claims.h"
#include "testing/model/model_node.h"

namespace ndp::maintenance {

using config::Api;

void ModelNode::ApiEvent() {
  // Pods arrive just before the change, and at any step of it.
  for (unsigned count = Pick(4); count > 0; --count) Schedule();
  if (Pick(3) == 0) return;
  if (instances_.size() > 1 && Pick(2) == 0) return Kill(instances_.front());
  api_ = api_ == Api::kDra ? Api::kDevicePlugin : Api::kDra;
  const std::string_view name = api_ == Api::kDra ? "dra" : "device-plugin";
  if (instances_.size() == 1 && Pick(3) == 0) {
    Note("an upgrade changes the API", name);
    return Start();
  }
  Note("the node's label changes the API", name);
  for (Instance& each : instances_) each.settings.dra.api = api_;
  Notify();
}

bool ModelNode::Overlap(const Holder& one, const std::string& device, unsigned gpu) const {
  const std::string& whole = gpus_[gpu].uuid;
  return one.gpu == gpu && (one.device == device || one.device == whole || device == whole);
}

// The kubelet or the scheduler chooses a device. The node learns of it later.
void ModelNode::Schedule() {
  const Instance& instance = Pick(2) == 0 ? instances_.back() : instances_.front();
  if (!instance.offers || !instance.list || instance.list->empty()) return;
  const auto& [device, listed] = *std::next(instance.list->begin(), Pick(instance.list->size()));
  Holder holder{.resource = listed.resource, .device = device, .gpu = listed.gpu};
  holder.is_claim = instance.offers == Api::kDra;
  const bool tolerates_taints = holder.is_claim && Pick(2) == 0;
  if (listed.unhealthy_since && !tolerates_taints) return;
  holder.admin = holder.is_claim && troubles_claims_ && Pick(5) == 0;
  holder.only_init_container = holder.is_claim && !holder.admin && Pick(4) == 0;
  const auto has_it = [&](const Holder& each) {
    return each.is_claim == holder.is_claim && each.device == holder.device && !each.admin &&
           !each.deleted && !holder.admin;
  };
  if (const auto old = std::ranges::find_if(holders_, has_it); old != holders_.end()) {
    if (!holder.is_claim || Pick(4) != 0) return;
    Note("a claim is deleted by force", device);
    // Its container still runs. If that takes long, only the kubelet's own record shows it.
    old->deleted = true;
    if (!sees_record_ || Pick(2) == 0) old->ends_at = clock_.Now() + kAdmission;
    if (!old->holds) holders_.erase(old);
  }
  holder.uid = fmt::format("{}-{}", holder.is_claim ? "claim" : "pod", next_id_++);
  for (unsigned pods = holder.is_claim ? 1 + Pick(2) : 0; pods > 0; --pods) {
    holder.pods.push_back(fmt::format("pod-{}", next_id_++));
  }
  const unsigned latest = holder.is_claim ? 30 : kAdmission.count();
  holder.arrives = clock_.Now() + std::chrono::seconds(Pick(2) == 0 ? 0 : Pick(latest));
  Note("a device is chosen", holder.uid + " " + device);
  holders_.push_back(std::move(holder));
  Arrive();
}

// Allocate and Prepare. Only Prepare looks at the ledger, and it waits.
void ModelNode::Arrive() {
  const auto is_over = [this](const Holder& each) {
    return each.ends_at && *each.ends_at <= clock_.Now();
  };
  while (std::ranges::any_of(holders_, is_over))
    EndHolder(std::ranges::find_if(holders_, is_over)->uid);
  for (auto holder = holders_.begin(); holder != holders_.end(); ++holder) {
    if (holder->holds || holder->arrives > clock_.Now()) continue;
    const auto serves = [&](const Instance& each) {
      return each.list && each.list->contains(holder->device);
    };
    const auto instance = std::ranges::find_if(instances_, serves);
    if (instance == instances_.end()) continue;
    if (holder->is_claim && !Prepare(*instance, *holder)) {
      ++seen_["Prepare waits"];
      continue;
    }
    Note(holder->is_claim ? "Prepare" : "Allocate", holder->uid);
    for (const Holder& other : holders_) {
      if (other.admin || holder->admin) continue;
      if (!other.holds || !(other.is_claim || holder->is_claim)) continue;
      if (other.is_claim != holder->is_claim) ++seen_["holders of both APIs"];
      // A reboot destroys MIG devices, also those of claims.
      const Gpu& gpu = gpus_[other.gpu];
      const bool exists =
          other.device == gpu.uuid || std::ranges::count(gpu.MigUuids(), other.device) > 0;
      if (!exists || !Overlap(other, holder->device, holder->gpu)) continue;
      Violate(fmt::format("5: {} gets {} while {} holds {}", holder->uid, holder->device, other.uid,
                          other.device));
    }
    holder->holds = true;
    Notify();
  }
  // Their Allocate has failed.
  std::erase_if(holders_, [&](const Holder& each) {
    return !each.is_claim && !each.holds && each.arrives <= clock_.Now();
  });
}

// As Preparer::Prepare. The instance may not have seen the last change of the file.
bool ModelNode::Prepare(Instance& instance, const Holder& holder) {
  const dra::Claim claim = ClaimOf(holder);
  if (!instance.gate_open ||
      !dra::CheckStart(claim, /*is_new=*/true, instance.ledger, instance.conditions).ok() ||
      !dra::AddClaim(claim, *instance.ledger.machine, claims_).ok()) {
    return false;
  }
  if (holder.admin) Note("a claim has adminAccess");
  instance.prepared.insert(holder.uid);
  was_prepared_[holder.uid] = holder;
  return true;
}

// As ApiGate::Update.
bool ModelNode::UpdateGate(Instance& instance) {
  const dra::GateStep step =
      instance.gate.Next({.now = clock_.Now(),
                          .chosen = instance.settings.dra.api,
                          .open = claims_.open,
                          .kubelet_knows_gpus = [this] { return kubelet_knows_gpus_; },
                          .others_run = [this] { return instances_.size() > 1; },
                          .withheld = [&instance](MonoTime) { return instance.pods_until; }});
  if (std::exchange(claims_.open, step.open) != step.open) {
    Note(step.open ? "the gate opens" : "the gate closes");
    Notify();
  }
  instance.gate_open = step.open;
  instance.gate_waits = !step.waits.empty();
  return step.wake_at.has_value();
}

// As DraPlugin::Check.
void ModelNode::CheckApis(const Instance& instance, const resources::Inputs& in) {
  std::vector<Condition> conditions =
      dra::FindHeldDevices(in, instance.claimed, instance.gate_open);
  conditions.insert(conditions.begin(), instance.stale.begin(), instance.stale.end());
  if (instance.gate_waits) {
    conditions.push_back({.reason = Reason::kApiChanging,
                          .blocks = true,
                          .cause = Cause::kTransition,
                          .remedy = Remedy::kWait});
  }
  in.conditions.Report(ConditionSource::kDra, std::move(conditions));
}

// Who gets the list that the instance has just made.
void ModelNode::ChooseSide(Instance& instance) {
  instance.offers = instance.settings.dra.api;
  if (instance.gate_waits) instance.offers.reset();
  if (instance.offers == Api::kDevicePlugin) {
    instance.pods_until.reset();
    kubelet_knows_gpus_ = true;
  } else if (!instance.pods_until) {
    instance.pods_until = clock_.Now() + kAdmission;
  }
}

}  // namespace ndp::maintenance
