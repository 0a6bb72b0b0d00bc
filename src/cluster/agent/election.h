// Which of two agents on a node writes an object, and how often it undoes the changes of others.
// Loop thread only.
#pragma once

#include <functional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "kube/api_client.h"
#include "os/event_loop.h"

namespace ndp::agent {

// When the agent that writes the object was started. During an upgrade the later one wins.
inline constexpr std::string_view kWriterAnnotation = "nvidia.com/ndp.writer";

class Election {
 public:
  enum class Move {
    kWait,
    // Change only the annotation. The newer agent may be gone after a rollback, and we cannot read
    // pods. If it still runs, it changes the annotation back, and nothing else has moved.
    kAsk,
    kWrite,
  };

  // `longest_pause` is between two turns. `again` is called when a wait has ended.
  Election(os::EventLoop& loop, const Clock& clock, std::string name, Duration longest_pause,
           std::function<void()> again);

  const std::string& name() const { return name_; }
  // For an object that is not as we want it. `writer` is its annotation. `applied`: it has been as
  // we want it, so another program has changed it.
  Move Decide(const std::string& writer, bool applied);
  // The time of the newer agent begins again when the server has answered a kAsk.
  void OnAsked();
  // Whether we may undo another program's change now. Each time, the next one must wait longer.
  bool TakeTurn();

 private:
  void Wait(os::EventLoop::Handle& timer, Duration time);

  os::EventLoop& loop_;
  const Clock& clock_;
  const std::string name_;
  const Duration longest_pause_;
  const std::function<void()> again_;
  kube::Backoff turns_{longest_pause_};
  MonoTime last_turn_;
  os::EventLoop::Handle next_turn_;
  os::EventLoop::Handle objection_;  // runs while a newer agent can take the object back
};

}  // namespace ndp::agent
