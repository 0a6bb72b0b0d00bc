// Waits for the driver's events of all GPUs on a detached thread. A wait cannot be interrupted, so
// it is made in short slices, and a thread that is stopped ends after its slice.
//
// If a wait fails, the thread ends. The owner then probes the GPUs and starts again without the one
// at fault, because the wait of an event set with a lost GPU always fails at once. Loop thread
// only.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <tuple>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "nvml/driver.h"
#include "os/event_loop.h"

namespace ndp::health {

struct EventCount {
  nvml::Event event;
  std::uint64_t count = 1;
};

// Passes events to the loop. Equal events become one with a count, so a storm costs little memory
// and only one task of the loop at a time. Thread-safe.
class EventBatch {
 public:
  // Returns true if the batch was empty. Then the loop must call Take.
  bool Add(const nvml::Event& event);
  // In the order of first arrival.
  std::vector<EventCount> Take();
  // Events that were lost because the batch was full, since the start.
  std::uint64_t dropped() const;

 private:
  using Key = std::tuple<std::string, std::uint64_t, std::uint64_t, std::optional<unsigned>,
                         std::optional<unsigned>>;
  mutable Mutex mutex_;
  std::vector<EventCount> events_ NDP_GUARDED_BY(mutex_);
  std::map<Key, std::size_t> at_ NDP_GUARDED_BY(mutex_);
  std::uint64_t dropped_ NDP_GUARDED_BY(mutex_) = 0;
};

// The pause after a failed wait for events. It doubles with each failure, and is short again after
// a wait of more than a minute.
class BackOff {
 public:
  BackOff(Duration first, Duration longest) : first_(first), longest_(longest) {}

  // A wait begins.
  void Started(MonoTime now) { started_ = now; }
  // The wait has failed. Returns the pause before the next one.
  Duration Failed(MonoTime now) {
    if (now - started_ > kGoodWait) pause_ = Duration::zero();
    pause_ = pause_ == Duration::zero() ? first_ : std::min(pause_ * 2, longest_);
    return pause_;
  }
  // Whether this is the first failure after a good wait.
  bool first() const { return pause_ == first_; }

 private:
  static constexpr Duration kGoodWait = std::chrono::minutes(1);

  Duration first_;
  Duration longest_;
  Duration pause_{};
  MonoTime started_{};
};

class EventWatcher {
 public:
  struct Callbacks {
    // `dropped`: how many events were lost since the start.
    std::function<void(const std::vector<EventCount>&, std::uint64_t dropped)> events;
    // GPUs are now watched, except those in `not_registered`.
    std::function<void(const std::map<std::string, nvml::Failure>& not_registered)> registered;
    // Nothing is watched any more.
    std::function<void(const nvml::Failure&)> failed;
  };

  EventWatcher(os::EventLoop& loop, const Clock& clock, Callbacks callbacks,
               std::chrono::milliseconds slice = std::chrono::seconds(5));
  ~EventWatcher();
  EventWatcher(const EventWatcher&) = delete;
  EventWatcher& operator=(const EventWatcher&) = delete;

  // Watches these GPUs (PCI bus ids). Until they are registered, events still come from the old
  // set.
  void Start(std::shared_ptr<nvml::Driver> driver, std::vector<std::string> gpus,
             std::uint64_t wanted);
  // Events still come until the thread has ended.
  void Stop();
  // How long a driver call of the watcher is overdue. Measured from one call of this function to
  // the next, so that no timer is needed.
  Duration Overdue();

 private:
  struct Run;
  static void Watch(const std::shared_ptr<Run>& run, std::shared_ptr<nvml::Driver> driver,
                    const std::vector<std::string>& gpus, std::uint64_t wanted,
                    std::chrono::milliseconds slice);
  void Drain(const std::shared_ptr<Run>& run);
  void DrainWaiting();
  // The thread of this run has ended.
  void OnEnd(const std::shared_ptr<Run>& run);
  void Drop(std::shared_ptr<Run>& run);
  void DropLeaving();

  os::EventLoop& loop_;
  const Clock& clock_;
  Callbacks callbacks_;
  std::chrono::milliseconds slice_;
  std::shared_ptr<Run> current_;
  std::shared_ptr<Run> before_;                // until `current_` is registered
  std::vector<std::shared_ptr<Run>> leaving_;  // stopped, but not yet ended
  std::vector<std::shared_ptr<Run>> waiting_;  // to be drained
  std::weak_ptr<Run> seen_run_;                // of the last Overdue
  std::uint64_t seen_calls_ = 0;
  MonoTime seen_since_{};
  MonoTime next_drain_ = MonoTime::min();  // not before this time
  os::EventLoop::Handle drain_timer_;
};

}  // namespace ndp::health
