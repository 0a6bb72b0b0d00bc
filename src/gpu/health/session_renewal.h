// NVML keeps the first error of a GPU until the session ends, and a GPU that did not start stays
// away from it. So while a GPU is lacking, new sessions are opened with exponential backoff.
#pragma once

#include <optional>

#include "base/clock.h"

namespace ndp::health {

// Whether a GPU that is not excluded is missing, unreadable or failing. Of several GPUs, the
// greatest value counts.
enum class LackingGpu {
  kNone,
  kGone,       // it is lost or off the PCI bus, so a retry cannot help
  kMayReturn,  // a new session may bring it back
};

// Decides when to open such a session. Pure.
class SessionRenewal {
 public:
  struct Facts {
    LackingGpu lacking = LackingGpu::kNone;
    bool session_open = true;
    bool scan_runs = false;
    bool would_stall = false;  // a new session would reach a GPU that times out or hangs
    bool too_slow = false;     // good GPUs would turn Unhealthy while the driver opens
    Duration shortest_pause{};
  };

  // Call it after each change. Returns when to renew the session, which may have passed; nullopt
  // if that has to wait for another change.
  std::optional<MonoTime> Update(const Facts& facts, MonoTime now);
  void OnRenewed();
  // A GPU has returned to the bus, so the next retry needs no pause.
  void OnSignOfChange() { has_sign_ = true; }

 private:
  std::optional<MonoTime> waits_since_;
  Duration pause_{};
  Duration last_pause_{};
  bool has_sign_ = false;
};

}  // namespace ndp::health
