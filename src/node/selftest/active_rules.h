// How the active checks judge what they have measured. Pure.
#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>

#include "selftest/checklist.h"

namespace ndp::selftest {

inline constexpr char kDiagnosticStep[] =
    "keep pods off this GPU with a fence, and run NVIDIA's field diagnostic";

// A wrong result fails only if a second run has `repeated` it.
CheckResult WrongResult(const std::string& what, bool repeated);

// What one block of an arithmetic kernel has computed.
struct BlockAnswer {
  std::uint32_t multiprocessor = 0;
  std::string_view hashes;  // the bytes of all its threads
};
struct BlockVote {
  std::optional<std::string_view> majority;  // of more than half of the blocks
  std::set<std::uint32_t> dissenters;        // multiprocessors; empty if there is no majority
};
BlockVote VoteOf(std::span<const BlockAnswer> answers);

// How many rounds the long launches of a unit get, if kShortRounds have taken so many seconds.
inline constexpr std::uint32_t kShortRounds = 200;
std::uint32_t LongRounds(double short_seconds);

// In GB/s.
struct Speed {
  double measured = 0;
  double peak = 0;      // 0 if it is not known
  double expected = 0;  // the rate against which it is judged; 0: it is only printed
};
bool IsSlow(const Speed& speed);
// "53.1 GB/s", "4410 GB/s"
std::string RateText(double gigabytes_per_second);
// Rounded down, so that 100 % means all.
int PercentOf(double part, double whole);
// The keys that the JSON of the memory and of the copies share.
doc::Value SpeedFigures(const Speed& speed);

inline constexpr int kSlowPercent = 60;

}  // namespace ndp::selftest
