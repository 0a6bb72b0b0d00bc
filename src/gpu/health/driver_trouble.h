// Trouble with the driver as a whole, for which no GPU is to blame. Devices stay Healthy during a
// grace period, and new driver sessions are tried at growing intervals. Loop thread only.
#pragma once

#include <functional>
#include <optional>
#include <string>

#include "base/clock.h"
#include "base/conditions.h"
#include "base/result.h"
#include "config/settings.h"
#include "os/event_loop.h"

namespace ndp::health {

class DriverTrouble {
 public:
  struct Callbacks {
    std::function<void()> changed;
    // A new driver session is needed.
    std::function<void(const std::string& why)> refresh;
  };

  // `settings` must outlive this object, and may change. `refresh_pause` is the first interval.
  DriverTrouble(os::EventLoop& loop, const Clock& clock, const config::Health& settings,
                Duration refresh_pause, Callbacks callbacks);
  DriverTrouble(const DriverTrouble&) = delete;
  DriverTrouble& operator=(const DriverTrouble&) = delete;

  // `next_step`: empty for the usual one.
  void Begin(const std::string& why, Code code = Code::kUnavailable,
             const std::string& next_step = "");
  // For trouble that scans do not show. Only a good probe ends it.
  void BeginInProbes(const std::string& why);
  void OnGoodScan(bool found_gpus);
  void OnGoodProbe();

  void AskForRefresh(const std::string& why);
  void CancelRefresh() { refresh_timer_.Cancel(); }

  bool active() const { return !why_.empty(); }
  bool in_probes() const { return in_probes_; }
  // Whether a call that concerns no single GPU has not returned.
  bool is_late() const { return active() && code_ == Code::kDeadlineExceeded; }
  // Why the driver cannot be used. Null if it can, and during the grace period.
  const std::string* gone() const { return grace_over_ ? &why_ : nullptr; }
  // The driver may answer again before its device nodes exist. So they get a whole grace period,
  // even if the trouble ends earlier. Not at boot, and more trouble does not extend it.
  bool nodes_in_grace() const { return static_cast<bool>(nodes_timer_); }
  std::optional<Condition> condition() const;

 private:
  os::EventLoop& loop_;
  const Clock& clock_;
  const config::Health& settings_;
  const Duration refresh_pause_;
  const Callbacks callbacks_;

  std::string why_;  // empty if the driver works
  std::string next_step_;
  WallTime since_{};
  Code code_ = Code::kUnavailable;
  bool had_gpus_ = false;
  bool grace_over_ = false;
  bool in_probes_ = false;
  std::optional<MonoTime> last_refresh_;
  int refreshes_ = 0;  // asked for since the driver last worked

  os::EventLoop::Handle grace_timer_;
  os::EventLoop::Handle nodes_timer_;
  os::EventLoop::Handle refresh_timer_;
};

}  // namespace ndp::health
