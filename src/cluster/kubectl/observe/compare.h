// Compares an observer's report with what the node's device plugin advertises. Pure, any thread.
#pragma once

#include <cstdint>
#include <string_view>

#include "report/node_report.h"

namespace ndp::kubectl {

// From the status of a Node, which does not say which devices are unhealthy.
struct AdvertisedDevices {
  std::int64_t capacity = 0, allocatable = 0;
  int resources = 0;          // that have a capacity
  std::int64_t replicas = 0;  // of each GPU, by the Node's label; 0 if it has none
};

// In the order in which nodes are listed.
enum class Agreement { kDisagree, kUnknown, kPartlyObserved, kAgree };

struct ObserverComparison {
  // Numbers of GPUs. Findings on a partly observed GPU count here, but not for `agreement`.
  std::int64_t gpus = 0, withheld = 0, warned = 0, partly_observed = 0;
  Agreement agreement = Agreement::kUnknown;
  std::string_view why = {};  // empty if the conditions say it all
};

ObserverComparison CompareWithPlugin(const report::NodeReport& observed,
                                     const AdvertisedDevices& advertised);

}  // namespace ndp::kubectl
