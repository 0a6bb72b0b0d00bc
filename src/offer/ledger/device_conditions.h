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

// "/dev/nvidia-caps-imex-channels/channel0"
std::string ImexChannelNode(int channel);

}  // namespace ndp::ledger
