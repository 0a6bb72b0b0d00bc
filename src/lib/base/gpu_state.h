#pragma once

namespace ndp {

// The headline of a GPU.
enum class GpuState {
  kUnhealthy,  // for a reason that has no state of its own
  kAvailable,
  kPartlyAvailable,
  kNotOffered,
  kExcluded,
  kUnreadable,
  kFenced,
  kMissing,
  kHangs,
  kTooHot,
  kWaitingForPod,
  kWaitingForDriver,
  kWaitingForMps,
  kWaitingForReset,
  kInMaintenance,
  kRecovering,
  kNeedsReset,
  kNeedsBusReset,
  kNeedsReboot,
  kNeedsReplacement,
  kPartlyObserved,  // `ndp observe` has found no fault, but may have missed one
};

}  // namespace ndp
