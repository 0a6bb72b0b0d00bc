// One line on stderr that says what is being read. Only on a terminal, and only after one second.
#pragma once

#include <string>

#include "os/event_loop.h"

namespace ndp::kubectl {

class Progress {
 public:
  explicit Progress(os::EventLoop& loop);
  ~Progress() { Clear(); }
  Progress(const Progress&) = delete;
  Progress& operator=(const Progress&) = delete;

  void Set(std::string text);
  // Call it before other output. The line stays away until the next Set, so that it does not cover
  // the question of a login command.
  void Clear() { Set(""); }

 private:
  std::string text_, shown_;
  bool due_ = false;
  os::EventLoop::Handle timer_;
};

}  // namespace ndp::kubectl
