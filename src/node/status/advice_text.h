// Advice in a terminal, so that its commands can be pasted. Pure, any thread.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

namespace ndp::status {

// As Wrap, but each `command` of another program gets a line of its own, and is never broken.
std::string WrapAdvice(std::string_view text, std::size_t indent, std::size_t width = 80);

// As WrapAdvice, but breaks after a colon or semicolon if it can. Commands of ndp follow those.
std::string WrapStep(std::string_view text, std::size_t indent, std::size_t width = 80);

}  // namespace ndp::status
