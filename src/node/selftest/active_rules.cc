#include "selftest/active_rules.h"

#include <fmt/format.h>

#include <algorithm>
#include <cmath>
#include <map>

namespace ndp::selftest {

CheckResult WrongResult(const std::string& what, bool repeated) {
  if (repeated) return {Outcome::kFailed, "", what + ", also in a second run", kDiagnosticStep};
  return {Outcome::kWarning, "", what + ", but not in a second run",
          std::string("run the selftest again; if a result is wrong again, ") + kDiagnosticStep};
}

BlockVote VoteOf(std::span<const BlockAnswer> answers) {
  BlockVote vote;
  std::map<std::string_view, std::size_t> counts;
  for (const BlockAnswer& each : answers) {
    if (++counts[each.hashes] > answers.size() / 2) vote.majority = each.hashes;
  }
  for (const BlockAnswer& each : answers) {
    if (vote.majority && each.hashes != *vote.majority) vote.dissenters.insert(each.multiprocessor);
  }
  return vote;
}

// A GPU that drives a screen freezes it during a launch, and the driver ends a launch of seconds.
std::uint32_t LongRounds(double short_seconds) {
  constexpr double kLongestLaunch = 0.05, kMostRounds = 20'000;
  const double rounds = kShortRounds * kLongestLaunch / short_seconds;
  return static_cast<std::uint32_t>(std::clamp<double>(rounds, kShortRounds, kMostRounds));
}

bool IsSlow(const Speed& speed) { return 100 * speed.measured < kSlowPercent * speed.expected; }

std::string RateText(double gigabytes_per_second) {
  return fmt::format("{:.{}f} GB/s", gigabytes_per_second, gigabytes_per_second < 100 ? 1 : 0);
}

int PercentOf(double part, double whole) { return static_cast<int>(100 * part / whole); }

doc::Value SpeedFigures(const Speed& speed) {
  const auto rounded = [](double rate) { return std::round(rate * 10) / 10; };
  doc::Value figures = doc::MapOf({{"gigabytesPerSecond", rounded(speed.measured)}});
  if (speed.peak > 0) {
    figures.Set("peakGigabytesPerSecond", rounded(speed.peak));
    figures.Set("percentOfPeak", PercentOf(speed.measured, speed.peak));
  }
  figures.Set("speedJudged", speed.expected > 0);
  return figures;
}

}  // namespace ndp::selftest
