// Claims on GPUs that the node's `sharing.mps` shares. Pure, any thread.
#pragma once

#include <map>
#include <span>
#include <string>

#include "base/conditions.h"
#include "base/result.h"
#include "cdi/spec.h"
#include "dra/state.h"
#include "ledger/ledger.h"
#include "mps/client.h"
#include "resources/resources.h"

namespace ndp::dra {

// kInvalidArgument if MPS cannot serve the claim, and kUnavailable until its daemon is ready or has
// left the claim's GPUs. That holds for known claims too, and whatever they tolerate: a program
// that does not find the daemon takes the whole GPU. The devices must have their UUIDs.
Status CheckMps(const Claim& claim, const resources::Resources& offered,
                const Conditions& conditions);

// For a new claim: kUnavailable while another claim uses the GPU of one of its shares without MPS.
// The scheduler may not have seen the taint yet.
Status CheckMpsNeighbors(const Claim& claim, const resources::Resources& offered,
                         std::span<const ledger::ClaimedDevice> held);

using MpsGpus = std::map<std::string, mps::SharedGpu>;  // by UUID
// `root`: the directory of MPS on the host.
MpsGpus FindMpsGpus(const resources::Resources& offered, const std::string& root);

// The pipe, /dev/shm and the variables for one device of the claim, which now has this UUID. Empty
// if it is not a share of MPS.
cdi::Edits MpsEditsOf(const Claim& claim, const ClaimDevice& device, const std::string& uuid,
                      const MpsGpus& gpus);

}  // namespace ndp::dra
