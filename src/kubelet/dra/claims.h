// The checks between the kubelet's call and a prepared claim. Pure, any thread.
//
// An error with kUnavailable may end by itself, so Prepare waits. Any other one fails the claim.
#pragma once

#include <map>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "dra/shares.h"
#include "dra/state.h"
#include "ledger/ledger.h"
#include "report/dra_files.h"
#include "resources/inputs.h"

namespace ndp::dra {

Status CheckName(const ClaimName& name);

// The claim, without the UUIDs of its devices. The agent has a token and is on the network, so
// nothing in its answer is taken on trust.
Result<Claim> CheckAnswer(const ClaimName& asked, const report::DraAnswer& answer,
                          const std::string& pool, bool allows_admin_access);

// Whether its pods may start now, apart from other claims. Its devices must have their UUIDs.
Status CheckStart(const Claim& claim, bool is_new, const ledger::Ledger& ledger,
                  const Conditions& conditions);

// For a new claim. The scheduler may not have seen a taint yet, so a fault or a fence keeps the
// claim off a device unless its request tolerates that.
Status CheckTaints(const Claim& claim, const std::vector<report::DraResult>& results,
                   const ledger::Ledger& ledger, const Conditions& conditions,
                   const std::vector<Condition>& evicting);

// For a new claim: a request may have several replicas only if their resources allow that.
Status CheckOneReplica(const Claim& claim, const resources::Resources& offered);

// Whether the node has the claim already, with the same devices and amounts.
bool Has(const State& state, const Claim& claim);

// Adds or replaces the claim, unless another one has one of its devices or the memory that it
// needs, or the node does not use DRA. Call it under the lock of the file.
Status AddClaim(const Claim& claim, const inventory::MachineState& machine, State& state,
                const config::Settings& settings = {});

// How a claim that the scheduler has allocated meets a stored one.
enum class Rivalry {
  kNone,
  kWaits,      // for memory, or for another part of the GPU
  kOvertakes,  // it has the very device, so the scheduler no longer counts the stored one
};
using Rivals = std::map<std::string, Rivalry>;  // by the UID of the stored claim
// Adds the stored claims for which AddClaim would make this one wait.
void FindRivals(const Claim& claim, const inventory::MachineState& machine, const State& state,
                Rivals& rivals);

ledger::ClaimedDevice::Kind KindOf(const Claim& claim, const ClaimDevice& device);

// Follows the CDI files of claims that we have not prepared, such as those of NVIDIA's driver. The
// kubelet does not prepare the claim of a running pod again, so its file is the only record.
void AdoptClaims(const std::vector<Claim>& in_files, const std::string& boot_id, State& state);

// Blocks the devices that are in use in a way that the scheduler does not see: through the other
// API, by a claim on their GPU or on a part of them, or by a claim from when they were shared in
// another way. An id of another device plugin may mean any. A claim with adminAccess blocks none.
// `exclusive`: the UUIDs of GPUs on which MPS cannot run beside a time-sliced claim.
std::vector<Condition> FindHeldDevices(const resources::Inputs& in,
                                       std::span<const ledger::ClaimedDevice> claims, bool uses_dra,
                                       const Shares& shares = {},
                                       const std::set<std::string>& exclusive = {});

}  // namespace ndp::dra
