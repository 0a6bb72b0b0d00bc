// The checks between the kubelet's call and a prepared claim. Pure, any thread.
//
// An error with kUnavailable may end by itself, so Prepare waits. Any other one fails the claim.
#pragma once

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
// Taints are left to the scheduler, because a claim may tolerate them.
Status CheckStart(const Claim& claim, bool is_new, const ledger::Ledger& ledger,
                  const Conditions& conditions);

// Whether the node has the claim already, with the same devices and amounts.
bool Has(const State& state, const Claim& claim);

// Adds or replaces the claim, unless another one has one of its devices or the memory that it
// needs, or the node does not use DRA. Call it under the lock of the file.
Status AddClaim(const Claim& claim, const inventory::MachineState& machine, State& state,
                const config::Settings& settings = {});

ledger::ClaimedDevice::Kind KindOf(const Claim& claim, const ClaimDevice& device);

// Follows the CDI files of claims that we have not prepared, such as those of NVIDIA's driver. The
// kubelet does not prepare the claim of a running pod again, so its file is the only record.
void AdoptClaims(const std::vector<Claim>& in_files, const std::string& boot_id, State& state);

// Blocks the devices that are in use in a way that the scheduler does not see: through the other
// API, by a claim on their GPU or on a part of them, or by a claim from when they were shared in
// another way. An id of another device plugin may mean any.
std::vector<Condition> FindHeldDevices(const resources::Inputs& in,
                                       std::span<const ledger::ClaimedDevice> claims, bool uses_dra,
                                       const Shares& shares = {});

}  // namespace ndp::dra
