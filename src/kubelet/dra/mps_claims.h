// Claims on GPUs that the node's `sharing.mps` shares. Nothing of MPS is stored with a claim: its
// replica is a share of MPS while the node shares the GPU in that way. Pure, any thread.
#pragma once

#include <map>
#include <string>

#include "base/conditions.h"
#include "base/result.h"
#include "cdi/spec.h"
#include "dra/state.h"
#include "mps/client.h"
#include "resources/resources.h"

namespace ndp::dra {

// kInvalidArgument if MPS cannot serve the claim, and kUnavailable until its daemon is ready or has
// left the claim's GPUs. That holds for known claims too, and whatever they tolerate: a program
// that does not find the daemon takes the whole GPU. The devices must have their UUIDs.
Status CheckMps(const Claim& claim, const resources::Resources& offered,
                const Conditions& conditions);

// Whether a daemon still has the GPU, and waits for its clients to end.
bool MpsIsLeaving(const std::string& uuid, const Conditions& conditions);

using MpsGpus = std::map<std::string, mps::SharedGpu>;  // by UUID
// `root`: the directory of MPS on the host.
MpsGpus FindMpsGpus(const resources::Resources& offered, const std::string& root);

// The pipe, /dev/shm and the variables for one device of the claim, which now has this UUID. Empty
// if it is not a share of MPS.
cdi::Edits MpsEditsOf(const Claim& claim, const ClaimDevice& device, const std::string& uuid,
                      const MpsGpus& gpus);

}  // namespace ndp::dra
