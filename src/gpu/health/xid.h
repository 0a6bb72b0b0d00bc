// What an XID means for its GPU.
//
// Defaults follow NVIDIA's public catalogue
// (https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html) of November 2026.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "base/reasons.h"
#include "config/settings.h"

namespace ndp::health {

using config::XidClass;

// Such as "GPU has fallen off the bus"; empty if unknown.
std::string_view XidMeaning(std::uint64_t xid);

class XidTable {
 public:
  explicit XidTable(config::Health::Xids settings) : settings_(std::move(settings)) {}

  // Later settings win: the policy, the lists of health.xids, DP_DISABLE_HEALTHCHECKS,
  // DP_ENABLE_HEALTHCHECKS.
  XidClass Classify(std::uint64_t xid) const;

  // False if no event can make a GPU Unhealthy.
  bool watches_events() const;
  // DP_DISABLE_HEALTHCHECKS=all, which also turns off events that are not XIDs.
  bool all_disabled() const { return settings_.disabled.all; }

 private:
  config::Health::Xids settings_;
};

// The recent XIDs of one GPU, for health.xids.threshold.
class XidCounts {
 public:
  // Returns whether this XID has now reached the threshold on this part of the GPU.
  bool Add(std::uint64_t xid, const Target& part, MonoTime now,
           const config::Health::Xids::Threshold& threshold);

 private:
  std::map<std::pair<std::uint64_t, Target>, std::vector<MonoTime>> times_;
};

inline constexpr std::uint64_t kXidOffTheBus = 79;

// After these XIDs, each call for the GPU may wait 45 s for its firmware.
inline bool IsGspTimeout(const Reason& reason) {
  return reason == Reason::Xid(119) || reason == Reason::Xid(120);
}

}  // namespace ndp::health
