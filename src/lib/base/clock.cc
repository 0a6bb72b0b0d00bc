#include "base/clock.h"

#include <absl/time/time.h>

namespace ndp {

MonoTime SystemClock::Now() const { return std::chrono::steady_clock::now(); }
WallTime SystemClock::Wall() const { return std::chrono::system_clock::now(); }

std::string FormatWallTime(WallTime time) {
  const absl::Time moment = absl::FromUnixNanos(time.time_since_epoch().count());
  return absl::FormatTime("%Y-%m-%dT%H:%M:%E3SZ", moment, absl::UTCTimeZone());
}

std::optional<WallTime> ParseWallTime(const std::string& time) {
  absl::Time parsed;
  const bool valid = absl::ParseTime(absl::RFC3339_full, time, &parsed, nullptr) ||
                     absl::ParseTime("%Y-%m-%dT%H:%M:%E*S", time, &parsed, nullptr);
  // A WallTime ends in the year 2262.
  const absl::Time end = absl::FromCivil(absl::CivilYear(2262), absl::UTCTimeZone());
  if (!valid || parsed < absl::UnixEpoch() || parsed >= end) return std::nullopt;
  return WallTime(std::chrono::milliseconds(absl::ToUnixMillis(parsed)));
}

}  // namespace ndp
