#include "health/session_renewal.h"

#include <algorithm>

namespace ndp::health {

void SessionRenewal::Update(Need need, Duration hold_off, bool may_stall) {
  // No GPU is watched between two sessions.
  constexpr Duration kShortestPause = std::chrono::seconds(10);
  if (need == Need::kNone) last_pause_ = {};
  if (need != Need::kWanted) return timer_.Cancel();
  const Duration pause = std::max({kShortestPause, may_stall ? hold_off : Duration(),
                                   std::min(2 * last_pause_, 10 * hold_off)});
  if (timer_ && pause <= pause_) return;
  pause_ = pause;
  timer_ = loop_.After(pause, [this, pause] {
    timer_.Cancel();
    last_pause_ = pause;
    renew_();
  });
}

}  // namespace ndp::health
