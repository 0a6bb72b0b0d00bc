#include "base/suggest.h"

#include <algorithm>
#include <string>

#include "base/text.h"

namespace ndp {

std::optional<std::string_view> Suggest(std::string_view text,
                                        std::span<const std::string_view> among) {
  const std::string lower = ToLower(text);
  if (lower.size() < 2) return std::nullopt;
  for (const std::string_view each : among) {
    if (std::ranges::is_permutation(lower, each) && lower[0] == each[0]) return each;
  }
  for (const std::string_view each : among) {
    if (each.starts_with(lower)) return each;
  }
  const auto nearest = Nearest(lower, among);
  if (!nearest || lower.size() > 4) return nearest;
  const auto shared = std::ranges::count_if(lower, [&](char c) { return nearest->contains(c); });
  const bool alike =
      lower[0] == nearest->front() ? shared + 1 >= std::ssize(lower) : shared == std::ssize(lower);
  return alike ? nearest : std::nullopt;
}

}  // namespace ndp
