#include "nvml/gate.h"

#include <algorithm>
#include <ranges>

namespace ndp::nvml {
namespace {

// The kernel waits 45 s or 6 s for the firmware, and 1 s if the firmware's queue is full.
constexpr Duration kShortestTimeout = std::chrono::milliseconds(900);
// One or two slow calls may have waited for another GPU. More of them mean that the host is slow.
constexpr int kSlowCallsOfSlowHost = 3;

}  // namespace

Timeout CallHistory::Add(const EndedCall& call) {
  // NVML reports a timeout of the kernel as an unknown error.
  const bool failed = call.status == kUnknown || call.status == kTimeout;
  if (!failed || call.took < kShortestTimeout) {
    if (failed || call.status == kSuccess) last_[call.function] = {!failed, call.took};
    return Timeout::kNo;
  }
  const auto last = last_.find(call.function);
  // The slow calls may be long ago, so they do not clear a function that has worked.
  const bool has_worked = last != last_.end() && last->second.worked;
  if (IsUsual(call)) return has_worked ? Timeout::kPerhaps : Timeout::kNo;
  const bool should_work = last != last_.end() ? has_worked : call.need == Need::kRequired;
  return should_work ? Timeout::kYes : Timeout::kPerhaps;
}

bool CallHistory::IsUsual(const EndedCall& call) const {
  const auto is_as_slow = [&](const Last& last) {
    return last.worked && last.took >= call.took / 3;
  };
  const auto own = last_.find(call.function);
  return (own != last_.end() && is_as_slow(own->second)) ||
         std::ranges::count_if(std::views::values(last_), is_as_slow) >= kSlowCallsOfSlowHost;
}

std::optional<Failure> Gates::Refusal(const std::string& gpu) const {
  const MutexLock lock(mutex_);
  const auto closed = closed_.find(gpu);
  if (closed == closed_.end()) return std::nullopt;
  return Failure{kStalled, closed->second, "the GPU has not answered in time"};
}

void Gates::Close(const std::string& gpu, std::string_view call) {
  const MutexLock lock(mutex_);
  closed_.try_emplace(gpu, call);
}

bool Gates::Open(const std::string& gpu) {
  const MutexLock lock(mutex_);
  return closed_.erase(gpu) > 0;
}

void Gates::OpenAll() {
  const MutexLock lock(mutex_);
  closed_.clear();
}

bool Gates::any_closed() const {
  const MutexLock lock(mutex_);
  return !closed_.empty();
}

Timeout Gates::Judge(const std::string& gpu, const EndedCall& call) {
  const MutexLock lock(mutex_);
  returns_[gpu] = SystemClock().Now();
  return histories_[gpu].Add(call);
}

MonoTime Gates::LastReturn(const std::string& gpu) const {
  const MutexLock lock(mutex_);
  const auto last = returns_.find(gpu);
  return last != returns_.end() ? last->second : MonoTime();
}

}  // namespace ndp::nvml
