#include "health/driver_trouble.h"

#include <algorithm>
#include <utility>

namespace ndp::health {
namespace {

constexpr int kMaxDoublings = 5;  // of the pause between refreshes

}  // namespace

DriverTrouble::DriverTrouble(os::EventLoop& loop, const Clock& clock,
                             const config::Health& settings, Duration refresh_pause,
                             Callbacks callbacks)
    : loop_(loop),
      clock_(clock),
      settings_(settings),
      refresh_pause_(refresh_pause),
      callbacks_(std::move(callbacks)) {}

void DriverTrouble::Begin(const std::string& why, Code code, const std::string& next_step) {
  if (why_ == why && (next_step.empty() || next_step == next_step_)) return;
  if (!active()) {
    since_ = clock_.Wall();
    grace_timer_ = loop_.After(settings_.grace, [this] {
      grace_over_ = true;
      callbacks_.changed();
    });
    if (had_gpus_ && !nodes_timer_) {
      nodes_timer_ = loop_.After(settings_.grace, [this] {
        nodes_timer_.Cancel();
        callbacks_.changed();
      });
    }
  }
  why_ = why;
  code_ = code;
  next_step_ = next_step;
  callbacks_.changed();
}

void DriverTrouble::BeginInProbes(const std::string& why) {
  in_probes_ = true;
  Begin(why);
}

void DriverTrouble::OnGoodScan(bool found_gpus) {
  had_gpus_ = had_gpus_ || found_gpus;
  if (!in_probes_) OnGoodProbe();
}

void DriverTrouble::OnGoodProbe() {
  in_probes_ = false;
  if (!active()) return;
  grace_timer_.Cancel();
  why_.clear();
  grace_over_ = false;
  refreshes_ = 0;
  callbacks_.changed();
}

void DriverTrouble::AskForRefresh(const std::string& why) {
  if (refresh_timer_) return;
  // The pause is for the case that every new session fails.
  const MonoTime now = clock_.Now();
  const Duration pause = refresh_pause_ * (1 << std::min(refreshes_++, kMaxDoublings));
  const Duration wait =
      last_refresh_ ? std::max<Duration>(*last_refresh_ + pause - now, {}) : Duration();
  // Never at once: a refresh drops the driver, and our caller may be in a loop over the GPUs.
  refresh_timer_ = loop_.After(wait, [this, why] {
    refresh_timer_.Cancel();
    last_refresh_ = clock_.Now();
    callbacks_.refresh(why);
  });
}

std::optional<Condition> DriverTrouble::condition() const {
  if (!active()) return std::nullopt;
  const bool is_missing = code_ == Code::kNotFound && !had_gpus_;
  Condition trouble{
      .reason = Reason::kDriverUnavailable,
      .message = is_missing ? why_ : "the driver cannot be reached: " + why_,
      .next_step = is_missing
                       ? "install NVIDIA's driver on the node. If it is installed, "
                         "run `ndp doctor`"
                       : "check the driver on the host; devices recover when the driver does",
      .blocks = grace_over_,
      .since = since_};
  if (!next_step_.empty()) trouble.next_step = next_step_;
  return trouble;
}

}  // namespace ndp::health
