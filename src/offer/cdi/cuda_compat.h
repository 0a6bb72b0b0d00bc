// CUDA's forward compatibility: an image can bring a libcuda that is newer than the node's driver.
// That library lists the brands and driver branches that it works with. Pure, any thread.
#pragma once

#include <string_view>

#include "inventory/machine_state.h"

namespace ndp::cdi {

// False if such a library is known to refuse the GPU with CUDA error 804, as it does a GeForce.
bool TakesCompatLibrary(const inventory::Gpu& gpu);

// True if a client with such a library can hang in cuInit on the MPS server of this driver.
bool CompatLibraryHangsWithMps(std::string_view driver_version);

// The directory in which images of a newer major CUDA version have a library that suits the driver
// and all GPUs. Empty if there is none, or in doubt.
std::string_view CompatDirectory(const inventory::MachineState& machine);

}  // namespace ndp::cdi
