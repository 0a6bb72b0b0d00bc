// Claims on GPUs that the node's `sharing.mps` shares. Pure, any thread.
#pragma once

#include <map>
#include <set>
#include <span>
#include <string>

#include "base/conditions.h"
#include "base/result.h"
#include "cdi/spec.h"
#include "dra/state.h"
#include "ledger/ledger.h"
#include "mps/client.h"
#include "mps/status_files.h"
#include "resources/resources.h"

namespace ndp::dra {

// kInvalidArgument if MPS cannot serve the claim, and kUnavailable until its daemon is ready or has
// left the claim's GPUs. That holds for known claims too, and whatever they tolerate: a program
// that does not find the daemon takes the whole GPU. The devices must have their UUIDs.
Status CheckMps(const Claim& claim, const resources::Resources& offered,
                const Conditions& conditions);

// For a known claim: the claim without the shares that keep their pipe while their GPU is leaving
// MPS and gets no other limit. They work as before, and the daemon may be waiting for the claim's
// own pods.
Claim WithoutLeavingShares(Claim claim, const resources::Resources& offered,
                           const Conditions& conditions,
                           std::span<const ledger::ClaimedDevice> held);

// For a new claim: kUnavailable while another claim keeps MPS from the GPU of one of its shares.
// A time-sliced claim does so only on the GPUs in `exclusive`. The scheduler may not have seen the
// taint yet.
Status CheckMpsNeighbors(const Claim& claim, const resources::Resources& offered,
                         std::span<const ledger::ClaimedDevice> held,
                         const std::set<std::string>& exclusive);

using MpsGpus = std::map<std::string, mps::SharedGpu>;  // by UUID
// `root`: the directory of MPS on the host.
MpsGpus FindMpsGpus(const resources::Resources& offered, const std::string& root);

// The pipe, /dev/shm and the variables for one device of the claim, which now has this UUID. Empty
// if it is not a share of MPS.
cdi::Edits MpsEditsOf(const Claim& claim, const ClaimDevice& device, const std::string& uuid,
                      const MpsGpus& gpus);

// The MPS pipe in the present CDI entry of a claimed replica.
enum class GivenPipe {
  kNone,             // no pipe is known to have been there
  kLost,             // the entry had a pipe in this boot
  kOfLeavingDaemon,  // its daemon still has the GPU, but is no longer configured for it
  kOther,            // its daemon is the configured one, or has left the GPU
};

// Which parts of that entry remain. The others become those of a new claim.
struct KeptEdits {
  bool mps = false;    // the pipe and the limits of MPS, or their absence
  bool limit = false;  // the memory limit of time-slicing, or its absence
  bool operator==(const KeptEdits&) const = default;
};

// `daemon` and `time_sliced` describe what is configured for the replica's GPU.
KeptEdits ChooseKeptEdits(GivenPipe given, mps::DaemonReadiness daemon, bool time_sliced);

}  // namespace ndp::dra
