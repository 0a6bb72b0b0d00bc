// A clock whose time changes only by Advance. Not thread-safe.
#pragma once

#include <chrono>

#include "base/clock.h"

namespace ndp {

class ManualClock final : public Clock {
 public:
  MonoTime Now() const override { return now_; }
  WallTime Wall() const override { return wall_; }
  void Advance(Duration by) {
    now_ += by;
    wall_ += by;
  }

 private:
  MonoTime now_{std::chrono::hours(1)};
  WallTime wall_{std::chrono::hours(24 * 365 * 50)};
};

}  // namespace ndp
