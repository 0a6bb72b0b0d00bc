// Carries out what is possible now of a GPU's plan.
#pragma once

#include "maintenance/gpu_tools.h"
#include "maintenance/mig_plan.h"

namespace ndp::maintenance {

// Blocks on the driver. Changes nothing if the GPU is no longer as the plan saw it. The error is
// kUnavailable if the GPU is in use.
Status RunMigStep(const GpuPlan& plan, GpuTools& tools);
// On Ampere, a new mode resets the GPU.
bool StepResetsGpu(const GpuPlan& plan);

// Whether a later scan shows what the step should have done.
Status VerifyMigStep(const GpuPlan& plan, const inventory::MachineState& machine);

}  // namespace ndp::maintenance
