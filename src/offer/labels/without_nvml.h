// What labels say about GPUs that NVML cannot describe. Any thread.
#pragma once

#include "inventory/machine_state.h"
#include "labels/labels.h"
#include "os/host_fs.h"

namespace ndp::labels {

// The GPUs that are bound to vfio-pci, for virtual machines. Reads /sys and the file pci.ids.
inventory::MachineState ReadVfioGpus(const os::HostFs& host);

// Adds what NVIDIA's program asks CUDA for on a Tegra system. Pure.
void CompleteTegra(const TegraFacts& facts, inventory::MachineState& machine);

}  // namespace ndp::labels
