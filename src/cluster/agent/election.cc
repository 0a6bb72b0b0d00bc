#include "agent/election.h"

#include <utility>

namespace ndp::agent {
namespace {

constexpr Duration kTimeToObject = std::chrono::seconds(10);

}  // namespace

Election::Election(os::EventLoop& loop, const Clock& clock, std::string name,
                   Duration longest_pause, std::function<void()> again)
    : loop_(loop),
      clock_(clock),
      name_(std::move(name)),
      longest_pause_(longest_pause),
      again_(std::move(again)) {}

Election::Move Election::Decide(const std::string& writer, bool applied) {
  if (writer > name_) {
    if (!TakeTurn()) return Move::kWait;
    OnAsked();
    return Move::kAsk;
  }
  // An older agent waits for our objection, and limits its own tries.
  if (!writer.empty() && writer < name_) return Move::kWrite;
  if (writer == name_ && objection_) return Move::kWait;
  return !applied || TakeTurn() ? Move::kWrite : Move::kWait;
}

void Election::OnAsked() { Wait(objection_, kTimeToObject); }

bool Election::TakeTurn() {
  if (next_turn_) return false;
  const MonoTime now = clock_.Now();
  if (now - last_turn_ > 2 * longest_pause_) turns_.Reset();
  last_turn_ = now;
  Wait(next_turn_, turns_.Next());
  return true;
}

void Election::Wait(os::EventLoop::Handle& timer, Duration time) {
  timer = loop_.After(time, [this, &timer] {
    timer.Cancel();
    again_();
  });
}

}  // namespace ndp::agent
