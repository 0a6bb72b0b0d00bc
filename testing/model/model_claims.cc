// How the claims of the model end, and what its API server and kubelet say about them.
#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "dra/claims.h"
#include "holders/claim_files.h"
#include "testing/model/model_node.h"

namespace ndp::maintenance {

void ModelNode::ClaimEvent() {
  for (unsigned count = Pick(3); count > 0; --count) Schedule();
  const unsigned event = Pick(10);
  if (event < 3) {
    if (!holders_.empty()) EndHolder(holders_[Pick(holders_.size())].uid);
  } else if (event == 3) {
    for (const std::string& uid : std::exchange(late_unprepares_, {})) claims_.Remove(uid);
  } else if (event < 6) {
    api_server_ = static_cast<ApiServer>(Pick(3));
    if (api_server_ == ApiServer::kRefuses) Note("the API server refuses");
    if (api_server_ == ApiServer::kAway) Note("the API server is away");
    // Another driver has listened for a moment.
    for (dra::Claim& claim : claims_.claims) claim.in_doubt = !claim.is_adopted();
  } else if (event == 6) {
    kubelet_answers_ = !kubelet_answers_;
    Note(kubelet_answers_ ? "the kubelet answers" : "the kubelet cannot be asked");
  } else if (event == 7) {
    LoseClaimsFile();
  } else if (event == 9) {
    Note("the kubelet loses its record");
    for (Holder& each : holders_) each.lost_by_kubelet = each.holds;
  } else if (event == 8) {
    Note("the node is reset and joins again");
    holders_.clear();
    late_unprepares_.clear();
    for (const dra::Claim& claim : claims_.claims) from_before_reset_.insert(claim.uid);
    while (!instances_.empty()) Kill(instances_.back());
    LoseClaimsFile();
    Start();
  }
  Notify();
}

void ModelNode::EndHolder(std::string uid) {
  Note("a holder ends", uid);
  const unsigned unprepare = troubles_claims_ && claims_.Find(uid) != nullptr ? Pick(3) : 0;
  if (unprepare == 0) claims_.Remove(uid);
  if (unprepare == 1) Note("Unprepare is lost");
  std::erase_if(holders_, [&uid](const Holder& each) { return each.uid == uid; });
  if (unprepare == 2) {
    Note("Unprepare is late");
    late_unprepares_.insert(std::move(uid));
  }
  Notify();
}

// Only the CDI files are left.
void ModelNode::LoseClaimsFile() {
  std::vector<dra::Claim> in_files;
  for (const dra::Claim& claim : std::exchange(claims_.claims, {})) {
    if (claim.boot_id != boot_id_) continue;
    Note("a claim is adopted", claim.uid);
    dra::Claim& file = in_files.emplace_back();
    file.uid = claim.uid;
    file.devices = {{.name = claim.devices[0].name}};
  }
  dra::AdoptClaims(in_files, boot_id_, claims_);
  // For the step they are new claims, so their time begins again.
  for (Instance& each : instances_) each.in_the_way.clear();
}

std::string ModelNode::UuidOf(const dra::ClaimDevice& device) {
  constexpr std::string_view kMig = "-mig-";
  const std::size_t at = device.name.find(kMig);
  return at == std::string::npos ? device.name : device.name.substr(at + kMig.size());
}

dra::Claim ModelNode::ClaimOf(const Holder& holder) const {
  dra::Claim claim{{"ns", holder.uid, holder.uid}};
  claim.pool = "node";
  claim.boot_id = boot_id_;
  // An adopted claim has only names, so that of a MIG device must begin with its GPU's.
  const std::string& whole = gpus_[holder.gpu].uuid;
  const std::string name = holder.device == whole ? whole : whole + "-mig-" + holder.device;
  claim.devices = {{.name = name, .uuid = holder.device, .admin_access = holder.admin}};
  for (const std::string& pod : holder.pods) claim.pods.push_back({pod, pod});
  return claim;
}

const ModelNode::Holder* ModelNode::FindHolder(const std::string& uid) const {
  const auto found = std::ranges::find(holders_, uid, &Holder::uid);
  return found == holders_.end() ? nullptr : &*found;
}

holders::ApiReply ModelNode::AskApi(const std::string& uid) const {
  const Holder* holder = FindHolder(uid);
  const bool exists = holder != nullptr && !holder->deleted;
  report::DraAnswer answer{.uid = uid};
  if (api_server_ == ApiServer::kRefuses || (!exists && impersonates_)) {
    answer.error = "403 Forbidden";
  } else if (!exists) {
    answer.error = "404 Not Found";
    answer.absent = report::kClaimGone;
  } else {
    answer.results = {{"gpu", "node", holder->device}};
    answer.pods = ClaimOf(*holder).pods;
  }
  return holders::ReadReply(*claims_.Find(uid), answer, "node");
}

Result<holders::KubeletView> ModelNode::AskKubelet() const {
  if (!kubelet_answers_) return Error(Code::kUnavailable, "no socket");
  holders::KubeletView view{.pods = {"kube-system/ndp"}};
  std::string record;
  for (const std::string& uid : late_unprepares_) record += '"' + uid + '"';
  for (const Holder& each : holders_) {
    if (!each.is_claim) continue;
    if (!each.lost_by_kubelet) record += '"' + each.uid + '"';
    if (each.deleted) continue;
    for (const std::string& pod : each.pods) view.pods.insert("ns/" + pod);
    if (!each.holds || each.only_init_container || each.lost_by_kubelet) continue;
    view.prepared[holders::CdiNameOf(each.uid, "gpu-0")] = {"ns", each.uid};
  }
  if (!sees_record_) return view;
  view.record = record;
  for (const Holder& each : holders_) {
    if (each.holds) view.pods_with_volumes.insert(each.pods.begin(), each.pods.end());
  }
  view.from_before_reset = from_before_reset_;
  return view;
}

std::vector<ledger::ClaimedDevice> ModelNode::ClaimedDevices() const {
  std::vector<ledger::ClaimedDevice> claimed;
  for (const dra::Claim& claim : claims_.claims) {
    const dra::ClaimDevice& device = claim.devices[0];
    claimed.push_back({claim.uid, UuidOf(device), {}, dra::KindOf(claim, device)});
    for (const report::DraPod& pod : claim.pods) claimed.back().pods.push_back(pod.uid);
  }
  return claimed;
}

// As ClaimChecker::Update. The answers to one step come before the next.
bool ModelNode::CheckClaims(Instance& instance, const resources::Inputs& in, bool& has_timer) {
  std::vector<ledger::ClaimedDevice> claimed = ClaimedDevices();
  holders::ClaimFacts facts{clock_.Now(), claims_, boot_id_, claimed, *in.machine, in.conditions};
  facts.has_agent = true;
  facts.prepared = std::exchange(instance.prepared, {});
  for (const Holder& each : holders_) {
    if (!each.is_claim || each.holds || each.arrives > clock_.Now()) continue;
    dra::FindRivals(ClaimOf(each), *in.machine, claims_, facts.rivals);
  }
  std::erase_if(instance.in_the_way,
                [&](const auto& each) { return !facts.rivals.contains(each.first); });
  for (const auto& [uid, rivalry] : facts.rivals) instance.in_the_way.emplace(uid, clock_.Now());
  if (api_server_ != ApiServer::kAway) {
    for (const std::string& uid : std::exchange(instance.asked, {})) {
      if (claims_.Find(uid) != nullptr) facts.replies[uid] = AskApi(uid);
    }
  }
  if (instance.asked_kubelet) facts.kubelet = AskKubelet();

  holders::ClaimActions actions = instance.claim_steps.Next(facts);
  for (const std::string& uid : actions.give_up) instance.asked.erase(uid);
  for (const dra::ClaimName& claim : actions.ask_api) instance.asked.insert(claim.uid);
  instance.asked_kubelet = actions.ask_kubelet;
  instance.dirty = instance.dirty || actions.ask_kubelet;
  has_timer = has_timer || actions.wake_at.has_value();
  for (const auto& [was, next] : actions.changes) {
    if (next) continue;
    Note("a claim is forgotten", was.uid);
    if (FindHolder(was.uid) != nullptr) Violate("1: " + was.uid + " is forgotten while it runs");
  }
  if (!actions.changes.empty()) {
    actions.Apply(claims_);
    claimed = ClaimedDevices();
    Notify();
  }
  if (std::ranges::any_of(actions.conditions, &Condition::blocks)) ++seen_["a device is withheld"];
  const bool changed = claimed != instance.claimed || actions.conditions != instance.stale;
  instance.claimed = std::move(claimed);
  instance.stale = std::move(actions.conditions);
  return changed;
}

bool ModelNode::IsDisputed(const Instance& instance, const std::string& device,
                           unsigned gpu) const {
  return std::ranges::any_of(claims_.claims, [&](const dra::Claim& claim) {
    const bool is_doubtful = FindHolder(claim.uid) == nullptr || claim.is_adopted() ||
                             instance.claim_steps.IsDisputed(claim.uid);
    return is_doubtful && !claim.devices[0].admin_access &&
           Overlap(was_prepared_.at(claim.uid), device, gpu);
  });
}

void ModelNode::CheckFreeDevices(const Instance& instance) {
  for (const auto& [uid, since] : instance.in_the_way) {
    const Holder* holder = FindHolder(uid);
    const bool scheduler_knows = holder != nullptr && !holder->deleted;
    if (scheduler_knows || claims_.Find(uid) == nullptr || clock_.Now() - since < kAdmission)
      continue;
    const auto listed = instance.list->find(was_prepared_.at(uid).device);
    if (listed == instance.list->end() || listed->second.unhealthy_since) continue;
    Violate(
        fmt::format("6: {} is offered as free, but {} keeps claims off it", listed->first, uid));
  }
}

}  // namespace ndp::maintenance
