#include "base/duration.h"

#include <absl/strings/str_replace.h>
#include <absl/time/time.h>
#include <fmt/core.h>

#include <cstdint>
#include <utility>

namespace ndp {
namespace {

// As absl::ParseDuration, which knows neither days nor weeks. They come first: "1w2d12h".
bool ParseWithDays(std::string text, absl::Duration& out) {
  const bool negative = text.starts_with('-');
  if (negative || text.starts_with('+')) text.erase(0, 1);
  if (text.empty()) return false;
  for (const auto& [unit, hours] : {std::pair('w', 7 * 24), std::pair('d', 24)}) {
    const std::size_t end = text.find_first_not_of("0123456789.");
    if (end == std::string::npos || text[end] != unit) continue;
    absl::Duration part;
    if (!absl::ParseDuration(text.substr(0, end) + "h", &part)) return false;
    out += part * hours;
    text.erase(0, end + 1);
  }
  absl::Duration rest;
  if (text.starts_with('-') || text.starts_with('+')) return false;
  if (!text.empty() && !absl::ParseDuration(text, &rest)) return false;
  out = negative ? -(out + rest) : out + rest;
  return true;
}

}  // namespace

Result<Duration> ParseDuration(std::string_view text) {
  const auto invalid = [text](std::string_view why) {
    return Error(Code::kInvalidArgument, fmt::format("invalid duration \"{}\": {}", text, why));
  };
  const absl::Duration longest = absl::FromChrono(Duration::max() / 2);
  const std::string ascii =
      absl::StrReplaceAll(std::string(text), {{"\xC2\xB5s", "us"}, {"\xCE\xBCs", "us"}});
  absl::Duration parsed;
  const bool valid = ParseWithDays(ascii, parsed) && !text.ends_with("inf");
  // Abseil refuses a number beyond 64 bits like any other mistake.
  const bool huge = text.size() > 19 && text.find_first_not_of("+-0123456789") >= 19;
  if (valid ? absl::AbsDuration(parsed) > longest : huge) {
    return invalid(fmt::format("too long, expected at most {}h", absl::ToInt64Hours(longest)));
  }
  if (!valid) return invalid("expected a number with a unit, such as 30s, 1m30s or 2d");
  const absl::Duration half = absl::Nanoseconds(parsed < absl::ZeroDuration() ? -0.5 : 0.5);
  return absl::ToChronoNanoseconds(parsed + half);
}

// Abseil's form is not Go's: it has "1h" for "1h0m0s", "0" for "0s" and "us" for "µs".
std::string FormatDuration(Duration duration) {
  std::int64_t nanos = duration.count();
  if (nanos == 0) return "0s";
  std::string out;
  if (nanos < 0) {
    out = "-";
    nanos = -nanos;
  }
  const auto trimmed = [](double value, std::string_view unit) {
    std::string text = fmt::format("{:.9f}", value);
    text.erase(text.find_last_not_of('0') + 1);
    if (text.ends_with('.')) text.pop_back();
    return text.append(unit);
  };
  if (nanos < 1000) return out + fmt::format("{}ns", nanos);
  if (nanos < 1000000) return out + trimmed(static_cast<double>(nanos) / 1e3, "\xC2\xB5s");
  if (nanos < 1000000000) return out + trimmed(static_cast<double>(nanos) / 1e6, "ms");
  constexpr std::int64_t kMinute = 60'000'000'000;
  const std::int64_t hours = nanos / (60 * kMinute);
  const std::int64_t minutes = nanos / kMinute % 60;
  if (hours > 0) out += fmt::format("{}h", hours);
  if (hours > 0 || minutes > 0) out += fmt::format("{}m", minutes);
  return out + trimmed(static_cast<double>(nanos % kMinute) / 1e9, "s");
}

}  // namespace ndp
