// Finds out which devices must not be handed out now, apart from faults of the GPUs themselves.
// Reads a few files. Loop thread only.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "ledger/ledger.h"
#include "mps/status_files.h"
#include "resources/inputs.h"

namespace ndp::ledger {

// For the source "devices".
std::vector<Condition> FindDeviceConditions(const resources::Inputs& in,
                                            mps::StatusReader& mps_status);

// One condition for each resource that has changed between time-slicing and MPS, which names the
// holders from before the change. It does not block. Omits the devices that wait for their pods or
// for MPS, by the source "devices" or by `of_dra`, because a rolling restart does not help there.
std::vector<Condition> FindMixedSharing(const resources::Inputs& in,
                                        std::span<const ClaimedDevice> claims,
                                        std::span<const Condition> of_dra);

// Whether its compute mode allows only one process.
bool IsExclusive(const inventory::Gpu& gpu);

// The same, also if MPS has set that mode since the GPU's last poll. An MPS server and other
// processes can use a GPU together only in the default mode.
bool IsExclusiveWithMps(const inventory::Gpu& gpu, mps::DaemonReadiness daemon);

// Whether an MPS control daemon that waits for its last clients holds the GPU. It then restores the
// compute mode by itself. `of_devices`: conditions of the source "devices".
bool IsHeldByMps(const inventory::Gpu& gpu, const std::vector<Condition>& of_devices);

// "/dev/nvidia-caps-imex-channels/channel0"
std::string ImexChannelNode(int channel);

}  // namespace ndp::ledger
