#include "draplugin/preparer.h"

#include <algorithm>
#include <chrono>
#include <iterator>
#include <tuple>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "dra/claims.h"
#include "holders/claim_files.h"

namespace ndp::draplugin {
namespace {

constexpr Duration kUnprepareRetry = std::chrono::milliseconds(10);
constexpr Duration kRefreshPause = std::chrono::minutes(1);
constexpr double kPrepareBounds[] = {0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 15, 45};

// Not one that was restored from its CDI file.
bool IsComplete(const dra::Claim* claim) { return claim != nullptr && !claim->name.empty(); }

}  // namespace

Preparer::Preparer(Deps deps)
    : deps_(std::move(deps)),
      prepared_(deps_.metrics.AddCounter("ndp_prepares_total", "Claims that were prepared.")),
      failed_(deps_.metrics.AddCounter("ndp_prepare_errors_total", "Claims that were refused.")),
      seconds_(deps_.metrics.AddHistogram(
          "ndp_prepare_seconds", "Time to answer NodePrepareResources.", kPrepareBounds)) {}

void Preparer::Take(Call call) {
  deps_.store.Read();
  const auto pending = pending_.insert(pending_.end(), {std::move(call), deps_.clock.Now()});
  for (const dra::ClaimName& name : pending->call.claims) pending->waits.push_back({name});
  pending->deadline = deps_.loop.After(pending->call.patience, [this, pending] {
    Advance(pending, [](const Wait& wait) { return wait.why; }, /*last=*/true);
    deps_.agent.Flush();
  });
  if (!pending->call.prepare) return AdvanceUnprepare(pending);
  Advance(pending, [this](Wait& wait) -> Result<dra::Claim> {
    NDP_TRY(dra::CheckName(wait.name));
    const dra::Claim* stored = deps_.store.state().Find(wait.name.uid);
    // While the node was down, the claim may have been allocated again.
    if (IsComplete(stored) && stored->boot_id == deps_.store.boot_id() && !stored->in_doubt) {
      wait.claim = *stored;
    } else {
      wait.request = deps_.agent.Ask(wait.name);
    }
    return wait.why;
  });
  deps_.agent.Flush();
  deps_.changed();
}

void Preparer::Update(const Node& node) {
  for (auto next = pending_.begin(); next != pending_.end();) {
    const auto pending = next++;
    if (pending->call.prepare) Advance(pending, [&](Wait& wait) { return Prepare(wait, node); });
  }
  RefreshClaims(node);
  deps_.agent.Flush();
}

void Preparer::Advance(std::list<Pending>::iterator pending, const Step& step, bool last) {
  for (Wait& wait : std::exchange(pending->waits, {})) {
    Result<dra::Claim> outcome = step(wait);
    if (!outcome.ok() && outcome.error().code() == Code::kUnavailable && !last) {
      wait.why = outcome.error();
      pending->waits.push_back(std::move(wait));
      continue;
    }
    deps_.agent.Forget(wait.request);
    pending->outcomes.insert_or_assign(
        wait.name.uid, std::move(outcome).Context("claim " + OneLine(wait.name.Text())));
  }
  if (!pending->waits.empty()) return;
  Finish(*pending);
  pending_.erase(pending);
}

void Preparer::AdvanceUnprepare(std::list<Pending>::iterator pending) {
  pending->retry =
      deps_.loop.After(kUnprepareRetry, [this, pending] { AdvanceUnprepare(pending); });
  Advance(pending, [this](const Wait& wait) { return Unprepare(wait.name.uid); });
  deps_.agent.Flush();
}

void Preparer::Finish(const Pending& pending) {
  pending.call.answer(pending.outcomes);
  const bool prepare = pending.call.prepare;
  for (const auto& [uid, outcome] : pending.outcomes) {
    if (prepare) (outcome.ok() ? prepared_ : failed_).Increment();
    if (outcome.ok()) {
      log::Info(prepare ? "claim prepared" : "claim unprepared", {{"uid", uid}});
    } else {
      log::Warning(prepare ? "claim not prepared" : "claim not unprepared",
                   {{"why", outcome.error().message()}});
    }
  }
  if (!prepare) return;
  seconds_.Observe(std::chrono::duration<double>(deps_.clock.Now() - pending.since).count());
}

Result<dra::Claim> Preparer::Lookup(Wait& wait) {
  if (wait.claim) return *wait.claim;
  const std::optional<report::DraCluster>& cluster = deps_.agent.cluster();
  if (!cluster) return Error(Code::kUnavailable, "the agent has not started; see its log");
  // The node may have left DRA, and the agent may have lost its rights.
  const dra::Claim* stored = deps_.store.state().Find(wait.name.uid);
  if (!cluster->usable && IsComplete(stored)) return *stored;
  NDP_TRY(const report::DraAnswer answer, deps_.agent.TakeAnswer(wait.request));
  NDP_TRY(wait.claim,
          dra::CheckAnswer(wait.name, answer, cluster->node_name, deps_.settings.dra.admin_access));
  return wait.claim.value_or(dra::Claim());
}

Result<dra::Claim> Preparer::Prepare(Wait& wait, const Node& node) {
  NDP_TRY(dra::Claim claim, Lookup(wait));
  claim.boot_id = deps_.store.boot_id();
  for (dra::ClaimDevice& device : claim.devices) device.uuid = dra::UuidOf(node.names, device.name);
  const bool is_new = !dra::Has(deps_.store.state(), claim);
  if (is_new) NDP_TRY(node.takes_claims);
  NDP_TRY(dra::CheckStart(claim, is_new, node.ledger, node.conditions));
  NDP_TRY(deps_.specs.Check(claim));
  NDP_TRY(deps_.store.Change([&](dra::State& state) {
    return dra::AddClaim(claim, *node.ledger.machine, state, deps_.settings);
  }));
  // If this fails, the claim stays a holder. The kubelet still calls Unprepare.
  NDP_TRY(deps_.specs.Write(claim, node.names));
  return claim;
}

Result<dra::Claim> Preparer::Unprepare(const std::string& uid) {
  if (!dra::IsUid(uid)) return dra::Claim();
  // The kubelet has given up a Prepare that still waits, and nothing would undo it.
  for (auto next = pending_.begin(); next != pending_.end();) {
    const auto pending = next++;
    if (!pending->call.prepare) continue;
    Advance(pending, [&uid](const Wait& wait) {
      return wait.name.uid == uid ? Error(Code::kNotFound, "it was unprepared meanwhile")
                                  : wait.why;
    });
  }
  if (deps_.store.state().Find(uid) != nullptr) {
    NDP_TRY(deps_.store.Change([&uid](dra::State& state) {
      state.Remove(uid);
      return Status();
    }));
  }
  NDP_TRY(holders::RemoveClaimFile(deps_.settings.cdi.spec_dir, uid));
  return dra::Claim();
}

// The kubelet prepares a shared claim only for its first pod. The others matter when a device is
// blocked: they get events, and a reset waits for them. And only the agent can tell whether a claim
// in doubt has ended.
void Preparer::RefreshClaims(const Node& node) {
  const std::optional<report::DraCluster>& cluster = deps_.agent.cluster();
  const bool settles_doubt = !node.beside_driver && cluster && cluster->usable;
  const dra::State state = deps_.store.state();
  std::erase_if(refreshes_, [&](const auto& entry) {
    if (state.Find(entry.first) != nullptr) return false;
    deps_.agent.Forget(entry.second.request);
    return true;
  });
  for (const dra::Claim& claim : state.claims) {
    Refresh& refresh = refreshes_[claim.uid];
    if (refresh.request.empty()) {
      const bool blocked = std::ranges::any_of(claim.devices, [&](const dra::ClaimDevice& device) {
        const Condition* why =
            node.conditions.Blocking(ledger::TargetOf("", device.uuid, *node.ledger.machine));
        return why != nullptr && !why->target.gpu.empty();
      });
      if ((blocked || (claim.in_doubt && settles_doubt)) && IsComplete(&claim) &&
          deps_.clock.Now() >= refresh.next) {
        refresh.request = deps_.agent.Ask(claim);
      }
      continue;
    }
    const auto answer = deps_.agent.TakeAnswer(refresh.request);
    if (!answer.ok()) continue;
    refresh = {.next = deps_.clock.Now() + kRefreshPause};
    TakeRefresh(claim, *answer, settles_doubt && claim.in_doubt);
  }
}

void Preparer::TakeRefresh(const dra::Claim& claim, const report::DraAnswer& answer,
                           bool settles_doubt) {
  const auto now = dra::CheckAnswer(claim, answer, claim.pool, /*allows_admin_access=*/true);
  const bool is_used = now.ok() && !now->pods.empty() && dra::Has(deps_.store.state(), *now);
  if (!settles_doubt && (!is_used || now->pods == claim.pods)) return;
  if (!is_used) {
    log::Info("forgetting a claim that has ended under another driver", {{"uid", claim.uid}});
  }
  // After a failure, the next answer tries again.
  std::ignore = deps_.store.Change([&](dra::State& stored) {
    const auto same = std::ranges::find(stored.claims, claim.uid, &dra::Claim::uid);
    if (same == stored.claims.end()) return Status();
    if (is_used) {
      same->pods = now->pods;
      if (settles_doubt) same->in_doubt = false;
    } else if (same->in_doubt) {  // else it was prepared again meanwhile
      stored.claims.erase(same);
    }
    return Status();
  });
}

}  // namespace ndp::draplugin
