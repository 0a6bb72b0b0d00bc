#include "health/session_renewal.h"

#include <algorithm>

namespace ndp::health {

std::optional<MonoTime> SessionRenewal::Update(const Facts& facts, MonoTime now) {
  // No GPU is watched between two sessions.
  constexpr Duration kShortestPause = std::chrono::seconds(10);
  constexpr Duration kLongestPause = std::chrono::hours(1);
  if (!facts.session_open) has_sign_ = false;  // the next session will see the change
  if (!facts.session_open || facts.would_stall) {
    waits_since_.reset();
    return std::nullopt;
  }
  // The pause keeps running, or regular scans would put the retry off for ever.
  if (facts.scan_runs) return std::nullopt;
  if (has_sign_ && facts.lacking != LackingGpu::kNone) {
    pause_ = {};
    return now;
  }
  if (facts.lacking != LackingGpu::kMayReturn || facts.too_slow) {
    *this = {};
    return std::nullopt;
  }
  if (!waits_since_) waits_since_ = now;
  pause_ =
      std::clamp(std::max(2 * last_pause_, facts.shortest_pause), kShortestPause, kLongestPause);
  return *waits_since_ + pause_;
}

void SessionRenewal::OnRenewed() {
  last_pause_ = pause_;
  waits_since_.reset();
  has_sign_ = false;
}

}  // namespace ndp::health
