// The three active checks. They run in the child, after the small kernel has passed. Their results
// have no name, and each one frees its memory before it returns.
#pragma once

#include "selftest/active_plan.h"
#include "selftest/checklist.h"
#include "selftest/cuda_session.h"

namespace ndp::selftest::cuda {

// Compares the multiprocessors with each other, and their majority with the processor.
Reply<CheckResult> CheckArithmetic(Session& session, const ActivePlan& plan);
// Writes, inverts and verifies as much memory as the plan allows.
Reply<CheckResult> CheckMemory(Session& session, const ActivePlan& plan);
// Copies between the host and the GPU, in both directions.
Reply<CheckResult> CheckCopies(Session& session, const ActivePlan& plan);

}  // namespace ndp::selftest::cuda
