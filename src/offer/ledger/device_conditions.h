// Finds out which devices must not be handed out now, apart from faults of the GPUs themselves.
// Reads a few files. Loop thread only.
#pragma once

#include <string>
#include <vector>

#include "base/conditions.h"
#include "mps/status_files.h"
#include "resources/inputs.h"

namespace ndp::ledger {

// For the source "devices".
std::vector<Condition> FindDeviceConditions(const resources::Inputs& in,
                                            mps::StatusReader& mps_status);

// Whether its compute mode allows only one process.
bool IsExclusive(const inventory::Gpu& gpu);

// Whether an MPS control daemon that waits for its last clients holds the GPU. It then restores the
// compute mode by itself. `of_devices`: conditions of the source "devices".
bool IsHeldByMps(const inventory::Gpu& gpu, const std::vector<Condition>& of_devices);

// "/dev/nvidia-caps-imex-channels/channel0"
std::string ImexChannelNode(int channel);

}  // namespace ndp::ledger
