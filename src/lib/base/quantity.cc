#include "base/quantity.h"

#include <absl/strings/charconv.h>

#include <fmt/core.h>

#include <algorithm>

#include "base/text.h"

namespace ndp {

std::optional<std::uint64_t> ParseQuantity(std::string_view text) {
  if (text.starts_with('+')) text.remove_prefix(1);
  std::string digits(text.substr(0, text.find_first_not_of("0123456789.")));
  std::string_view unit = text.substr(digits.size());
  std::int64_t exponent = 0;  // of ten
  if (const std::size_t point = digits.find('.'); point != std::string::npos) {
    digits.erase(point, 1);
    exponent = -static_cast<std::int64_t>(digits.size() - point);
  }
  const auto number = ParseUnsigned(digits);
  if (!number) return std::nullopt;

  __extension__ using Wide = unsigned __int128;
  constexpr Wide kMost = Wide{1} << 62;
  Wide value = *number;
  constexpr std::string_view kBinary = "KMGTPE";
  constexpr std::string_view kDecimal = "num kMGTPE";
  if (unit.size() == 2 && unit[1] == 'i' && kBinary.contains(unit[0])) {
    value <<= 10 * (kBinary.find(unit[0]) + 1);
  } else if (unit.size() == 1 && unit[0] != ' ' && kDecimal.contains(unit[0])) {
    exponent += 3 * static_cast<std::int64_t>(kDecimal.find(unit[0])) - 9;
  } else if (unit.starts_with('e') || unit.starts_with('E')) {
    unit.remove_prefix(unit.substr(1).starts_with('+') ? 2 : 1);
    const auto power = ParseSigned(unit);
    if (!power) return std::nullopt;
    exponent += std::clamp<std::int64_t>(*power, -99, 99);
  } else if (!unit.empty()) {
    return std::nullopt;
  }
  for (; exponent < 0; ++exponent) value = (value + 9) / 10;
  for (; exponent > 0 && value <= kMost; --exponent) value *= 10;
  if (value > kMost) return std::nullopt;
  return static_cast<std::uint64_t>(value);
}

std::string MibText(std::uint64_t mib) {
  if (mib < 1024 || mib % 512 != 0) return fmt::format("{} MiB", mib);
  return fmt::format("{}{} GiB", mib >> 10, mib % 1024 == 0 ? "" : ".5");
}

// Older releases of libc++ have std::from_chars only for integers. Abseil's also accepts 0x.
std::optional<double> ParseDouble(std::string_view text) {
  if (text.empty() || text.contains('x') || text.contains('X')) return std::nullopt;
  double value = 0;
  const char* end = &text.back() + 1;
  const auto [at, error] = absl::from_chars(&text.front(), end, value);
  if (error != std::errc() || at != end) return std::nullopt;
  return value;
}

}  // namespace ndp
