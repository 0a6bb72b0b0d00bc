#include "health/event_watcher.h"

#include <algorithm>
#include <atomic>
#include <thread>
#include <utility>

namespace ndp::health {
namespace {
// In a storm the loop gets the events this often.
constexpr Duration kPause = std::chrono::milliseconds(3);
// About this many events in a row are passed on without a pause, because GPUs often fail together.
constexpr int kBurst = 32;
// How many events a stopped thread still reads, so that a storm cannot keep the session open.
constexpr int kMaxEventsAfterStop = 4096;
// Different events in a batch. A real GPU has a few.
constexpr std::size_t kMaxEvents = 1024;
// Some drivers return from a wait at once although nothing has happened. After a few such returns
// the thread pauses, because it would need a whole processor.
constexpr int kEarlyReturns = 3;

bool IsEarly(std::chrono::steady_clock::duration waited, std::chrono::milliseconds slice) {
  return waited * 50 < slice;  // 100 ms of 5 s
}
std::chrono::milliseconds EarlyPause(std::chrono::milliseconds slice) { return slice / 5; }
}  // namespace

bool EventBatch::Add(const nvml::Event& event) {
  MutexLock lock(mutex_);
  const bool first = events_.empty();
  const Key key{event.pci_bus_id, event.type, event.data, event.gpu_instance,
                event.compute_instance};
  if (const auto at = at_.find(key); at != at_.end()) {
    ++events_[at->second].count;
  } else if (events_.size() >= kMaxEvents) {
    ++dropped_;
  } else {
    at_.emplace(key, events_.size());
    events_.push_back({.event = event});
  }
  return first;
}

std::vector<EventCount> EventBatch::Take() {
  MutexLock lock(mutex_);
  at_.clear();
  return std::exchange(events_, {});
}

std::uint64_t EventBatch::dropped() const {
  MutexLock lock(mutex_);
  return dropped_;
}

// One thread and its event set.
struct EventWatcher::Run {
  explicit Run(os::EventLoop::Poster post) : poster(std::move(post)) {}

  const os::EventLoop::Poster poster;
  std::atomic<bool> stop = false;
  std::atomic<std::uint64_t> calls = 0;  // driver calls so far
  std::atomic<bool> out = false;         // a driver call is out
  EventBatch batch;
  EventWatcher* owner = nullptr;  // only for the loop's thread; null if this run is dropped

  // Runs `task(owner)` on the loop, unless this run is dropped then.
  template <typename Task>
  static void Tell(const std::shared_ptr<Run>& run, Task task) {
    run->poster.Post([run, task = std::move(task)]() mutable {
      if (run->owner != nullptr) task(*run->owner);
    });
  }
};

EventWatcher::EventWatcher(os::EventLoop& loop, const Clock& clock, Callbacks callbacks,
                           std::chrono::milliseconds slice)
    : loop_(loop), clock_(clock), callbacks_(std::move(callbacks)), slice_(slice) {}

EventWatcher::~EventWatcher() {
  Drop(before_);
  Drop(current_);
  DropLeaving();
}

void EventWatcher::Start(std::shared_ptr<nvml::Driver> driver, std::vector<std::string> gpus,
                         std::uint64_t wanted) {
  Drop(before_);
  before_ = std::exchange(current_, std::make_shared<Run>(loop_.poster()));
  current_->owner = this;
  std::thread([run = current_, driver = std::move(driver), gpus = std::move(gpus), wanted,
               slice = slice_]() mutable {
    Watch(run, std::move(driver), gpus, wanted, slice);
  }).detach();
}

void EventWatcher::Stop() {
  Drop(before_);
  if (current_ == nullptr) return;
  current_->stop = true;
  leaving_.push_back(std::exchange(current_, nullptr));
}

Duration EventWatcher::Overdue() {
  const MonoTime now = clock_.Now();
  if (current_ == nullptr || !current_->out) {
    seen_run_.reset();
    return Duration::zero();
  }
  const std::uint64_t calls = current_->calls;
  if (seen_run_.lock() != current_ || seen_calls_ != calls) {
    seen_run_ = current_;
    seen_calls_ = calls;
    seen_since_ = now;
  }
  return std::max(now - seen_since_ - slice_, Duration::zero());
}

void EventWatcher::Drain(const std::shared_ptr<Run>& run) {
  waiting_.push_back(run);
  const MonoTime now = clock_.Now();
  if (now < next_drain_) {
    drain_timer_ = loop_.After(next_drain_ - now, [this] { DrainWaiting(); });
  } else {
    DrainWaiting();
  }
}

void EventWatcher::DrainWaiting() {
  next_drain_ = std::max(next_drain_, clock_.Now() - kBurst * kPause) + kPause;
  for (const std::shared_ptr<Run>& run : std::exchange(waiting_, {})) {
    if (run->owner == nullptr) continue;
    const auto events = run->batch.Take();
    if (!events.empty()) callbacks_.events(events, run->batch.dropped());
  }
}

void EventWatcher::OnEnd(const std::shared_ptr<Run>& run) {
  DrainWaiting();
  run->owner = nullptr;
  std::erase(leaving_, run);
  if (before_ == run) before_.reset();
}

void EventWatcher::Drop(std::shared_ptr<Run>& run) {
  if (run == nullptr) return;
  run->stop = true;
  run->owner = nullptr;
  run.reset();
}

void EventWatcher::DropLeaving() {
  for (std::shared_ptr<Run>& run : leaving_) Drop(run);
  leaving_.clear();
}

void EventWatcher::Watch(const std::shared_ptr<Run>& run, std::shared_ptr<nvml::Driver> driver,
                         const std::vector<std::string>& gpus, std::uint64_t wanted,
                         std::chrono::milliseconds slice) {
  const auto fail = [&run](const nvml::Failure& failure) {
    Run::Tell(run, [run, failure](EventWatcher& watcher) {
      watcher.OnEnd(run);
      if (run != watcher.current_) return;
      watcher.current_.reset();
      watcher.Drop(watcher.before_);
      watcher.callbacks_.failed(failure);
    });
  };
  const auto end = [&run] { Run::Tell(run, [run](EventWatcher& watcher) { watcher.OnEnd(run); }); };
  const auto ask = [&run] {
    ++run->calls;
    run->out = true;
  };
  ask();
  auto source = driver->OpenEvents();
  driver.reset();  // the source keeps it
  if (!source) return run->stop ? end() : fail(source.error());

  std::map<std::string, nvml::Failure> not_registered;
  for (const std::string& gpu : gpus) {
    ask();
    if (auto mask = (*source)->Register(gpu, wanted); !mask) {
      not_registered.emplace(gpu, std::move(mask).error());
    }
  }
  const bool none = not_registered.size() == gpus.size();
  Run::Tell(run, [run, not_registered = std::move(not_registered)](EventWatcher& watcher) {
    if (run != watcher.current_) return;
    watcher.Drop(watcher.before_);
    watcher.DropLeaving();
    watcher.callbacks_.registered(not_registered);
  });
  // Without GPUs there is nothing to wait for.
  run->out = false;
  if (none) return end();

  int early = 0;  // early returns in a row
  for (int left = 0; left < kMaxEventsAfterStop;) {
    const bool leaving = run->stop;
    left += leaving ? 1 : 0;
    // Not clock_, because this thread may outlive it.
    const auto began = std::chrono::steady_clock::now();
    ask();
    auto event = (*source)->Wait(leaving ? std::chrono::milliseconds(0) : slice);
    if (!event) {
      if (run->stop) break;
      return fail(event.error());
    }
    if (*event) {
      early = 0;
      if (run->batch.Add(**event)) {
        Run::Tell(run, [run](EventWatcher& watcher) { watcher.Drain(run); });
      }
    } else if (run->stop) {
      break;
    } else if (!IsEarly(std::chrono::steady_clock::now() - began, slice)) {
      early = 0;
    } else if (++early >= kEarlyReturns) {
      run->out = false;
      std::this_thread::sleep_for(EarlyPause(slice));
    }
  }
  end();
}

}  // namespace ndp::health
