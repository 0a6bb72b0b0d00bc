// Carries out what is possible now of a GPU's plan.
#pragma once

#include <string>

#include "maintenance/mig_plan.h"
#include "maintenance/reset_steps.h"

namespace ndp::maintenance {

// Blocks on the driver. Changes nothing if the GPU is no longer as the plan saw it.
// `reset` is for the same GPU: on Ampere, a new mode resets it. `lock_fd`: see Job::act.
Status RunMigStep(const GpuPlan& plan, const ResetSteps& reset, int lock_fd);

// Whether a later scan shows what the step should have done.
Status VerifyMigStep(const GpuPlan& plan, const inventory::MachineState& machine);

// Creates a node of /dev/nvidia-caps on the host. NVML does that only in the caller's own /dev.
Status CreateCapabilityNode(const config::Common& common, const std::string& path);

}  // namespace ndp::maintenance
