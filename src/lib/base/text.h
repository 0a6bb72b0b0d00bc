// Text functions that the standard library lacks.
#pragma once

#include <charconv>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

namespace ndp {

std::string_view Trim(std::string_view text);
std::vector<std::string_view> Split(std::string_view text, char separator);
std::string Join(std::span<const std::string> parts, std::string_view separator);
std::string ToLower(std::string_view text);
std::string ToUpper(std::string_view text);
bool EqualsIgnoreCase(std::string_view a, std::string_view b);
std::string ToBase64(std::string_view bytes);
// Blanks and line ends are ignored. nullopt if it is not base64.
std::optional<std::string> FromBase64(std::string_view text);

// For text from outside that a terminal may show. Escapes control characters, characters that
// reverse or hide text, and bytes that are not UTF-8: \n, \x1b, \u202e, \xff.
std::string Printable(std::string_view text);
// The same for JSON, which keeps its meaning and its line ends. Bad bytes become U+FFFD.
std::string EscapeJsonControls(std::string_view json);

// The whole text must be the number, without blanks.
template <typename T>
std::optional<T> ParseWhole(std::string_view text, int base) {
  T value{};
  const char* end = text.data() + text.size();
  // NOLINTNEXTLINE(bugprone-suspicious-stringview-data-usage): the end is given.
  auto [at, error] = std::from_chars(text.data(), end, value, base);
  if (error != std::errc() || at != end || text.empty()) return std::nullopt;
  return value;
}
std::optional<std::uint64_t> ParseUnsigned(std::string_view text);
std::optional<std::int64_t> ParseSigned(std::string_view text);
// With an optional 0x.
std::optional<std::uint64_t> ParseHex(std::string_view text);

// `*` matches any number of characters. No other character is special.
bool WildcardMatch(std::string_view pattern, std::string_view text);

// For "did you mean": the candidate that is most like the text, if a typing error is likely.
std::optional<std::string_view> Nearest(std::string_view text,
                                        std::span<const std::string_view> among);

// A DNS-1123 subdomain as Kubernetes defines it: lower case alphanumerics, '-' and '.', each label
// beginning and ending with an alphanumeric, at most 253 characters.
bool IsDns1123Subdomain(std::string_view text);

// "00000000:07:00.0", "0000:07:00.0" and "07:00.0" are one device. The result is written as in
// /sys: lower case, the domain with 4 digits, or more if it needs them. nullopt if the text is not
// a PCI address.
std::optional<std::string> NormalizePciBusId(std::string_view text);

}  // namespace ndp
