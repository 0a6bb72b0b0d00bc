// Carries out what is possible now of a GPU's plan.
#pragma once

#include <string>

#include "maintenance/mig_plan.h"

namespace ndp::maintenance {

// Blocks on the driver. Changes nothing if the GPU is no longer as the plan saw it.
Status RunMigStep(const std::string& driver_root, const GpuPlan& plan);

// Whether a later scan shows what the step should have done.
Status VerifyMigStep(const GpuPlan& plan, const inventory::MachineState& machine);

// Creates a node of /dev/nvidia-caps on the host. NVML does that only in the caller's own /dev.
Status CreateCapabilityNode(const config::Common& common, const std::string& path);

}  // namespace ndp::maintenance
