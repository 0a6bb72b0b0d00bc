// The answer to GetPreferredAllocation. Pure, any thread; takes microseconds to a few milliseconds.
//
// Devices with fewer concerns come first. Among the rest, a request gets one model if it can.
// Resources of full GPUs that are not shared: best_group.h. All others: shared_policy.h.
#pragma once

#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "resources/device_pool.h"
#include "resources/pair_scores.h"
#include "resources/shared_policy.h"

namespace ndp::resources {

// One container's part of the kubelet's request. In any order; an ID that is there twice counts
// once.
struct PreferredRequest {
  std::span<const std::string_view> available{};
  std::span<const std::string_view> must_include{};
  int size = 0;
};

// The chosen IDs, by device and replica. kInvalidArgument if the request cannot be met: if the
// answer were too short, the kubelet would choose by itself.
Result<std::vector<std::string>> Prefer(const DevicePool& pool, const PairScores& scores,
                                        config::AllocationPolicy policy,
                                        const PreferredRequest& request);

}  // namespace ndp::resources
