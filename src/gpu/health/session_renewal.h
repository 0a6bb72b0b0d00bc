// NVML keeps the first error of a GPU until the session ends, and a GPU that did not start stays
// away from it. So while something may be such an error, new sessions are opened at growing
// intervals. Loop thread only.
#pragma once

#include <functional>

#include "base/clock.h"
#include "os/event_loop.h"

namespace ndp::health {

class SessionRenewal {
 public:
  enum class Need {
    kNone,
    kWanted,
    kNotNow,  // a new session would reach a GPU that is stalled or hangs, or none is open
  };

  SessionRenewal(os::EventLoop& loop, std::function<void()> renew)
      : loop_(loop), renew_(std::move(renew)) {}

  // Call it after each change. The intervals grow up to ten times `hold_off`. They begin with it
  // if a new session `may_stall` the driver.
  void Update(Need need, Duration hold_off, bool may_stall);

 private:
  os::EventLoop& loop_;
  const std::function<void()> renew_;
  Duration last_pause_{};
  Duration pause_{};  // of the timer
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::health
