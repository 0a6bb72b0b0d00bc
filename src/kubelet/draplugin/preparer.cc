#include "draplugin/preparer.h"

#include <algorithm>
#include <chrono>
#include <iterator>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "dra/claims.h"
#include "dra/mps_claims.h"
#include "dra/retained_devices.h"
#include "holders/claim_files.h"
#include "ledger/evictions.h"
#include "report/dra_rules.h"

namespace ndp::draplugin {
namespace {

constexpr Duration kUnprepareRetry = std::chrono::milliseconds(10);
constexpr double kPrepareBounds[] = {0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 15, 45};

// A monitor that claims all GPUs must start although one has gone.
void DropMissingAdminDevices(const ClaimSpecs& specs, dra::Claim& claim) {
  const auto is_missing = [&specs](const dra::ClaimDevice& device) {
    return device.admin_access && !specs.HasEntry(device.uuid);
  };
  // If all are missing, the driver may be late.
  if (!std::ranges::all_of(claim.devices, is_missing)) std::erase_if(claim.devices, is_missing);
}

// The kubelet repeats Prepare after its own restart, which must neither make a claim young again
// nor hide that it has lost a pipe.
void KeepFactsOfThisBoot(const dra::State& state, WallTime now, dra::Claim& claim) {
  const dra::Claim* stored = state.Find(claim.uid);
  const bool is_repeated = dra::Has(state, claim) &&
                           dra::StateOf(*stored, claim.boot_id) != dra::ClaimState::kOfEarlierBoot;
  claim.prepared_at = std::chrono::floor<std::chrono::milliseconds>(now);  // as in the file
  if (is_repeated) claim.prepared_at = stored->prepared_at;
  for (dra::ClaimDevice& device : claim.devices) {
    const auto has_lost_pipe = [&device](const dra::ClaimDevice& each) {
      return each.lost_pipe && each.name == device.name;
    };
    device.lost_pipe = is_repeated && std::ranges::any_of(stored->devices, has_lost_pipe);
  }
}

// Whether the claim has been without an MPS pipe in this boot. Its GPUs then keep the default
// compute mode, so it can be prepared again although MPS has been enabled since.
bool WasPreparedWithoutMps(const dra::Claim& claim, const ledger::Ledger& ledger) {
  bool found = false;
  for (const ledger::ClaimedDevice& held : ledger.claims) {
    if (held.claim != claim.uid || held.kind == ledger::ClaimedDevice::Kind::kAdmin) continue;
    if (!held.lacks_pipe() && !held.lost_pipe) return false;
    found = true;
  }
  return found;
}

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
    // Any other claim may have been allocated again.
    if (stored != nullptr &&
        dra::StateOf(*stored, deps_.store.boot_id()) == dra::ClaimState::kOurs &&
        !deps_.checker.IsDisputed(stored->uid)) {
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
  dra::Rivals rivals;
  for (auto next = pending_.begin(); next != pending_.end();) {
    const auto pending = next++;
    if (!pending->call.prepare) continue;
    Advance(pending, [&](Wait& wait) { return Prepare(wait, node, rivals); });
  }
  deps_.checker.SetRivals(std::move(rivals));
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
  if (!cluster->usable && stored != nullptr && !stored->is_adopted()) return *stored;
  NDP_TRY(const report::DraAnswer answer, deps_.agent.TakeAnswer(wait.request));
  NDP_TRY(wait.claim,
          dra::CheckAnswer(wait.name, answer, cluster->node_name, deps_.settings.dra.admin_access));
  wait.results = answer.results;
  if (const std::string interval = report::IgnoredInterval(answer.configs); !interval.empty()) {
    log::Warning("a claim asks for a time-slice interval; the GPU keeps its own",
                 {{"uid", wait.name.uid}, {"interval", interval}});
  }
  return wait.claim.value_or(dra::Claim());
}

Result<dra::Claim> Preparer::Prepare(Wait& wait, const Node& node, dra::Rivals& rivals) {
  NDP_TRY(dra::Claim claim, Lookup(wait));
  claim.boot_id = deps_.store.boot_id();
  for (dra::ClaimDevice& device : claim.devices) device.uuid = dra::UuidOf(node.names, device.name);
  DropMissingAdminDevices(deps_.specs, claim);
  dra::FindRivals(claim, *node.ledger.machine, deps_.store.state(), rivals);
  const bool is_new = !dra::Has(deps_.store.state(), claim);
  if (is_new) NDP_TRY(node.takes_claims);
  NDP_TRY(dra::CheckStart(claim, is_new, node.ledger, node.conditions));
  if (is_new) {
    NDP_TRY(dra::CheckOneReplica(claim, node.offered));
    NDP_TRY(dra::CheckMps(claim, node.offered, node.conditions));
    NDP_TRY(
        dra::CheckMpsNeighbors(claim, node.offered, node.ledger.claims, deps_.specs.exclusive()));
    const ledger::DraEvictions evictions =
        ledger::FindDraEvictions(node.ledger, node.conditions, deps_.settings, deps_.clock.Wall());
    NDP_TRY(dra::CheckTaints(claim, wait.results, node.ledger, node.conditions, evictions.due));
  } else if (!WasPreparedWithoutMps(claim, node.ledger)) {
    const dra::Claim rest =
        dra::WithoutLeavingShares(claim, node.offered, node.conditions, node.ledger.claims);
    NDP_TRY(dra::CheckMps(rest, node.offered, node.conditions));
  }
  NDP_TRY(deps_.specs.Check(claim));
  NDP_TRY(deps_.store.Change([&](dra::State& state) {
    KeepFactsOfThisBoot(state, deps_.clock.Wall(), claim);
    dra::RecordAdvertised(state, node.offered, deps_.specs.enforced(), claim);
    return dra::AddClaim(claim, *node.ledger.machine, state, deps_.settings);
  }));
  deps_.checker.OnPrepared(claim.uid);
  // If this fails, the claim stays a holder. The kubelet still calls Unprepare.
  NDP_TRY(deps_.specs.WriteNew(claim, node.names));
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

}  // namespace ndp::draplugin
