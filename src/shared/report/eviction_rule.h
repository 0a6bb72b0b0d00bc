// Whether, and from when, the pods of a GPU must leave it. The rule is the same for both APIs, and
// docs/evict.md has it as a table. Pure, any thread.
#pragma once

#include <chrono>
#include <span>

#include "base/clock.h"
#include "base/conditions.h"

namespace ndp::report {

// An XID event does not carry the recovery action, and the driver may set the action late.
inline constexpr Duration kWaitForAction = std::chrono::seconds(5);

// Whether the GPU cannot take new work again without a reset or a reboot. The agent evicts for
// these conditions only, from their ConditionReport::evict_at if they have one.
bool BreaksGpu(const Condition& fault);

struct Eviction {
  enum class Kind {
    kNever,
    kImmediate,
    kAwaitsAction,  // the driver may yet ask for a drain; the agent always waits longer than this
    kDrain,         // work that the fault has not hit may finish
    kSuspicion,     // the GPU may be broken; only DRA evicts for that
  };
  Kind kind = Kind::kNever;
  WallTime from = {};  // of the last three kinds
};

// For the pods that `fault` blocks. `all` are the conditions of the node's GPUs, including `fault`.
// `shared`: its GPU is shared or in MIG mode. `delay` is health.evictionDelay.
Eviction EvictionFor(const Condition& fault, std::span<const Condition> all, bool shared,
                     Duration delay);

}  // namespace ndp::report
