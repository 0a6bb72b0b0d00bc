#include "dra/gate_step.h"

#include <algorithm>
#include <utility>

namespace ndp::dra {
namespace {

constexpr std::string_view kPodsArrive = "for pods that are about to start";

}  // namespace

GateStep GateSteps::Next(const GateFacts& facts) {
  const bool opens = facts.chosen == config::Api::kDra && !facts.open;
  const bool closes = facts.chosen == config::Api::kDevicePlugin && facts.open;
  if (!opens) opening_since_.reset();
  if (!closes) closing_since_.reset();
  if (opens) return Open(facts);
  if (!closes) return {facts.open, facts.chosen || facts.open ? "" : "for the agent", std::nullopt};
  // The lock makes this safe at any time. It waits only so that claims in flight are not left out.
  if (!closing_since_) closing_since_ = facts.now;
  const MonoTime end = closing_since_.value_or(facts.now) + kPodsInFlight;
  return end <= facts.now ? GateStep() : GateStep{true, kPodsArrive, end};
}

// Allocate cannot ask the file. So the gate opens only when no device plugin can be called for a
// free GPU any more, and the kubelet has stored all that it got.
GateStep GateSteps::Open(const GateFacts& facts) {
  const MonoTime now = facts.now;
  if (!opening_since_) {
    opening_since_ = now;
    // A process may have served until just before this one.
    if (facts.kubelet_knows_gpus()) others_until_ = now + kPodsInFlight;
  }
  // The last look may be long ago, so the wait begins when we see that the other one has gone.
  if (std::exchange(others_ran_, facts.others_run())) others_until_ = now + kPodsInFlight;
  if (others_ran_) return {false, "until no other GPU plugin runs on this node", now + kOthersPoll};
  const std::optional<MonoTime> withheld = facts.withheld(opening_since_.value_or(now));
  const MonoTime end = std::max(others_until_, withheld.value_or(now + kOthersPoll));
  return end <= now ? GateStep{true, "", std::nullopt} : GateStep{false, kPodsArrive, end};
}

}  // namespace ndp::dra
