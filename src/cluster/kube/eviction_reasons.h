// The reasons of the events that the agent writes with --evict, and that `kubectl ndp why` reads.
#pragma once

namespace ndp::kube {

// Also the reason of the pod's condition DisruptionTarget.
inline constexpr const char* kGpuEviction = "GpuEviction";
inline constexpr const char* kGpuEvictionSkipped = "GpuEvictionSkipped";

}  // namespace ndp::kube
