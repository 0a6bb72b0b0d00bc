// One line on stderr that says what is being read. Only on a terminal, and only after one second.
#pragma once

#include <string>

#include "base/clock.h"

namespace ndp::kubectl {

class Progress {
 public:
  static constexpr Duration kRefreshPeriod = std::chrono::milliseconds(100);

  Progress();
  ~Progress() { Clear(); }
  Progress(const Progress&) = delete;
  Progress& operator=(const Progress&) = delete;

  void Set(std::string text);
  // Call it before other output. The line stays away until the next Set, so that it does not cover
  // the question of a login command.
  void Clear() { Set(""); }
  // Shows the line if it has become due. Call it regularly while waiting.
  void Refresh();

 private:
  std::string text_, shown_;
  MonoTime due_ = MonoTime::max();
};

}  // namespace ndp::kubectl
