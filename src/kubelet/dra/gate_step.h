// When the flag State::open may follow the API that an instance has chosen. Pure, any thread.
#pragma once

#include <chrono>
#include <functional>
#include <optional>
#include <string_view>

#include "base/clock.h"
#include "config/settings.h"

namespace ndp::dra {

// How long a pod may be on its way when a device is taken from the scheduler or the kubelet.
inline constexpr Duration kPodsInFlight = std::chrono::seconds(10);
// A plugin that is killed causes no event.
inline constexpr Duration kOthersPoll = std::chrono::seconds(1);

// The functions are called only if their answer matters.
struct GateFacts {
  MonoTime now;
  std::optional<config::Api> chosen;  // not set until it is known
  bool open = false;
  std::function<bool()> kubelet_knows_gpus;  // from any device plugin
  std::function<bool()> others_run;          // GPU plugins, also other instances
  // As Apis::WithheldFrom, for all devices of our own device plugin.
  std::function<std::optional<MonoTime>(MonoTime blocked)> withheld;
};

struct GateStep {
  bool open = false;                // what the flag is to be now
  std::string_view waits;           // for what; empty if the flag fits the chosen API
  std::optional<MonoTime> wake_at;  // for the next step
};

class GateSteps {
 public:
  GateStep Next(const GateFacts& facts);

 private:
  GateStep Open(const GateFacts& facts);

  std::optional<MonoTime> opening_since_, closing_since_;
  bool others_ran_ = false;  // at the last look
  MonoTime others_until_;    // until then, another plugin may have handed out a GPU
};

}  // namespace ndp::dra
