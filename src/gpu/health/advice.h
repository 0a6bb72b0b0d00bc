// What repairs a GPU, and how an operator does it. Pure.
//
// It follows from what a fault is, not from the advice that was stored with it. So faults that an
// earlier release has stored get today's advice.
#pragma once

#include <string>

#include "base/conditions.h"
#include "health/gpu_record.h"

namespace ndp::health {

// Part of the state file's format: a message begins with this, and the action's number follows.
inline constexpr std::string_view kAsksForAction = "the driver asks for recovery action ";

struct Advice {
  Remedy remedy = Remedy::kNone;
  std::string next_step;
};

// For a fault that ends only after a reset. `gpu` names the GPU for `ndp reset`.
Advice AdviceFor(const Fault& fault, const std::string& gpu);

// For what a poll has found.
Remedy RemedyOf(Check check, bool blocks);

// `gpu` names the GPU for `ndp health clear`.
std::string MissingGpuNextStep(const std::string& gpu);

}  // namespace ndp::health
