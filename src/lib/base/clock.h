// Clocks. They are passed to what needs the time, so that tests can control it.
#pragma once

#include <chrono>
#include <optional>
#include <string>

namespace ndp {

using Duration = std::chrono::nanoseconds;
using MonoTime = std::chrono::time_point<std::chrono::steady_clock, Duration>;
using WallTime = std::chrono::time_point<std::chrono::system_clock, Duration>;

// Thread-safe.
class Clock {
 public:
  virtual ~Clock() = default;
  virtual MonoTime Now() const = 0;   // for intervals
  virtual WallTime Wall() const = 0;  // for people and for files that outlive the process
};

class SystemClock final : public Clock {
 public:
  MonoTime Now() const override;
  WallTime Wall() const override;
};

// RFC 3339 in UTC with milliseconds: 2026-11-29T23:28:01.250Z.
std::string FormatWallTime(WallTime time);
std::optional<WallTime> ParseWallTime(const std::string& time);

}  // namespace ndp
