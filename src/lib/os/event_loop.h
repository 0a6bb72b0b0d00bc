// The event loop, over libevent. All mutable state of the program belongs to its thread. Only Post,
// Stop and Poster may be used by other threads.
#pragma once

#include <functional>
#include <memory>
#include <optional>

#include "base/clock.h"
#include "base/result.h"

struct event_base;

namespace ndp::os {

class EventLoop {
 public:
  using Task = std::move_only_function<void()>;

  // Posts to the loop from any thread. May outlive the loop: then tasks are dropped.
  class Poster {
   public:
    void Post(Task task) const;

   private:
    friend class EventLoop;
    struct Shared;
    explicit Poster(std::shared_ptr<Shared> shared) : shared_(std::move(shared)) {}
    std::shared_ptr<Shared> shared_;
  };

  // A timer, or the watch of a descriptor or a signal. It ends when the handle is destroyed. May
  // outlive the loop.
  class Handle {
   public:
    Handle() = default;
    Handle(Handle&&) noexcept;
    Handle& operator=(Handle&&) noexcept;
    ~Handle();
    // True from registration to Cancel, also after a timer has fired.
    explicit operator bool() const { return state_ != nullptr; }
    void Cancel() { *this = Handle(); }

   private:
    friend class EventLoop;
    struct State;
    explicit Handle(std::shared_ptr<State> state) : state_(std::move(state)) {}
    std::shared_ptr<State> state_;
  };

  static Result<std::unique_ptr<EventLoop>> Create();
  ~EventLoop();
  EventLoop(const EventLoop&) = delete;
  EventLoop& operator=(const EventLoop&) = delete;

  Poster poster() const;
  // Any thread. Tasks run in the order in which they were posted. Timers and descriptors have their
  // turn before a task that was posted by a task.
  void Post(Task task);

  // The callbacks of these four may destroy their own handle.
  // Once, after `delay`.
  [[nodiscard]] Handle After(Duration delay, Task task);
  // Again and again.
  [[nodiscard]] Handle Every(Duration period, std::function<void()> callback);
  // As long as the descriptor is ready. Cancel the handle before you close the descriptor. Not for
  // regular files, which epoll refuses.
  enum class Ready { kRead, kWrite };
  [[nodiscard]] Handle Watch(int fd, Ready ready, std::function<void()> callback);
  // The signal must be blocked in every thread, see BlockSignals. One handle for each signal.
  [[nodiscard]] Handle OnSignal(int signal, std::function<void()> callback);

  void Run();      // until Stop
  void RunOnce();  // waits for the next events and handles them
  void Stop();     // any thread; may come before Run

  // libevent's event_base*, for evhttp.
  void* native();

 private:
  explicit EventLoop(std::shared_ptr<event_base> base);
  // `what`: libevent's flags.
  Handle Register(int fd, short what, std::optional<Duration> timeout, Task task);
  void Drain();

  std::shared_ptr<event_base> base_;
  std::shared_ptr<Poster::Shared> shared_;
  Handle wake_;
};

}  // namespace ndp::os
