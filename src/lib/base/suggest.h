// Suggestions for mistyped commands and options.
#pragma once

#include <optional>
#include <span>
#include <string_view>

namespace ndp {

// As Nearest, but it also completes a beginning ("topo"), and it does not guess for short words
// that only happen to be close ("foo" and "top").
std::optional<std::string_view> Suggest(std::string_view text,
                                        std::span<const std::string_view> among);

}  // namespace ndp
