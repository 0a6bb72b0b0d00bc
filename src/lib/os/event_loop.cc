#include "os/event_loop.h"

#include <event2/event.h>
#include <sys/eventfd.h>
#include <sys/signalfd.h>
#include <sys/time.h>

#include <cerrno>
#include <csignal>
#include <vector>

#include "base/mutex.h"
#include "os/unique_fd.h"

namespace ndp::os {
namespace {

timeval ToTimeval(Duration duration) {
  // Rounded up, so that a timer never fires early.
  const auto micros =
      std::chrono::ceil<std::chrono::microseconds>(std::max(duration, Duration::zero()));
  return {.tv_sec = micros.count() / 1'000'000, .tv_usec = micros.count() % 1'000'000};
}

}  // namespace

struct EventLoop::Poster::Shared {
  UniqueFd wake;
  Mutex mutex;
  std::vector<Task> tasks NDP_GUARDED_BY(mutex);
  bool closed NDP_GUARDED_BY(mutex) = false;
};

// Keeps the base alive, because a handle may be destroyed after the loop.
struct EventLoop::Handle::State : std::enable_shared_from_this<State> {
  std::shared_ptr<event_base> base;
  event* registration = nullptr;
  UniqueFd fd;  // a signal's
  Task task;

  void Fire() {
    // The task may destroy its handle, but the task itself must live until it returns.
    auto keep = shared_from_this();
    task();
  }
  void Unregister() {
    if (registration != nullptr) event_free(std::exchange(registration, nullptr));
  }
  ~State() { Unregister(); }
};

EventLoop::Handle::Handle(Handle&&) noexcept = default;

EventLoop::Handle& EventLoop::Handle::operator=(Handle&& other) noexcept {
  if (this != &other) {
    // Exchange first: to destroy the old task may destroy something that uses this handle.
    auto old = std::exchange(state_, std::move(other.state_));
    if (old) old->Unregister();
  }
  return *this;
}

EventLoop::Handle::~Handle() {
  if (state_) state_->Unregister();
}

Result<std::unique_ptr<EventLoop>> EventLoop::Create() {
  event_config* config = event_config_new();
  if (config == nullptr) return Error(Code::kInternal, "create event loop: out of memory");
  // PRECISE_TIMER: the coarse clock has ticks of 4 ms. NOLOCK: other threads only write to the
  // eventfd. NO_CACHE_TIME: a delay counts from the call, not from the last wake-up.
  event_config_set_flag(config, EVENT_BASE_FLAG_PRECISE_TIMER | EVENT_BASE_FLAG_NOLOCK |
                                    EVENT_BASE_FLAG_NO_CACHE_TIME);
  event_base* base = event_base_new_with_config(config);
  event_config_free(config);
  if (base == nullptr) return ErrnoError(errno, "create event loop");

  std::unique_ptr<EventLoop> loop(new EventLoop({base, event_base_free}));
  loop->shared_->wake.Reset(eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC));
  if (!loop->shared_->wake) return ErrnoError(errno, "create event loop: eventfd");
  loop->wake_ =
      loop->Watch(loop->shared_->wake.get(), Ready::kRead, [self = loop.get()] { self->Drain(); });
  return loop;
}

EventLoop::EventLoop(std::shared_ptr<event_base> base)
    : base_(std::move(base)), shared_(std::make_shared<Poster::Shared>()) {}

EventLoop::~EventLoop() {
  std::vector<Task> dropped;  // destroyed after the lock: to destroy a task may post another one
  MutexLock lock(shared_->mutex);
  shared_->closed = true;
  dropped.swap(shared_->tasks);
}

void EventLoop::Poster::Post(Task task) const {
  bool first = false;
  {
    MutexLock lock(shared_->mutex);
    if (!shared_->closed) {
      first = shared_->tasks.empty();
      shared_->tasks.push_back(std::move(task));
    }
  }
  if (first) eventfd_write(shared_->wake.get(), 1);
}

void EventLoop::Drain() {
  eventfd_t count = 0;
  eventfd_read(shared_->wake.get(), &count);
  std::vector<Task> tasks;
  {
    MutexLock lock(shared_->mutex);
    tasks.swap(shared_->tasks);
  }
  for (Task& task : tasks) {
    task();
    task = nullptr;
  }
}

EventLoop::Poster EventLoop::poster() const { return Poster(shared_); }
void EventLoop::Post(Task task) { poster().Post(std::move(task)); }

EventLoop::Handle EventLoop::Register(int fd, short what, std::optional<Duration> timeout,
                                      Task task) {
  auto state = std::make_shared<Handle::State>();
  state->base = base_;
  state->task = std::move(task);
  state->registration = event_new(
      base_.get(), fd, what,
      [](evutil_socket_t, short, void* self) { static_cast<Handle::State*>(self)->Fire(); },
      state.get());
  NDP_CHECK(state->registration != nullptr);
  const timeval time = ToTimeval(timeout.value_or(Duration()));
  NDP_CHECK(event_add(state->registration, timeout ? &time : nullptr) == 0);
  return Handle(std::move(state));
}

EventLoop::Handle EventLoop::After(Duration delay, Task task) {
  return Register(-1, 0, delay, std::move(task));
}

EventLoop::Handle EventLoop::Every(Duration period, std::function<void()> callback) {
  return Register(-1, EV_PERSIST, period, std::move(callback));
}

EventLoop::Handle EventLoop::Watch(int fd, Ready ready, std::function<void()> callback) {
  const auto what = static_cast<short>((ready == Ready::kRead ? EV_READ : EV_WRITE) | EV_PERSIST);
  return Register(fd, what, std::nullopt, std::move(callback));
}

EventLoop::Handle EventLoop::OnSignal(int signal, std::function<void()> callback) {
  sigset_t set;
  sigemptyset(&set);
  sigaddset(&set, signal);
  const int fd = signalfd(-1, &set, SFD_NONBLOCK | SFD_CLOEXEC);
  NDP_CHECK(fd >= 0);
  Handle handle = Watch(fd, Ready::kRead, [fd, callback = std::move(callback)] {
    signalfd_siginfo info{};
    if (read(fd, &info, sizeof info) == sizeof info) callback();
  });
  handle.state_->fd.Reset(fd);
  return handle;
}

void EventLoop::Run() { event_base_loop(base_.get(), 0); }
void EventLoop::RunOnce() { event_base_loop(base_.get(), EVLOOP_ONCE); }

void EventLoop::Stop() {
  Post([base = base_] { event_base_loopbreak(base.get()); });
}

void* EventLoop::native() { return base_.get(); }

}  // namespace ndp::os
