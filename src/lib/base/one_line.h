// Foreign text in messages.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

namespace ndp {

// Escapes control characters, because a terminal would act on them. Cuts the middle out of a very
// long text: the beginning says what is wrong, and the end says what is expected.
std::string OneLine(std::string_view text);

// In characters, not bytes.
std::size_t TextWidth(std::string_view text);

// Escapes the text as OneLine does, and breaks it between words if `width` is not 0. Each line ends
// with a newline, and all but the first begin with `indent` spaces.
std::string Wrap(std::string_view text, std::size_t indent, std::size_t width = 80);

}  // namespace ndp
