// Advice in a terminal, so that its commands can be pasted. Pure, any thread.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

namespace ndp::report {

// Stands for the GPU in a command that is meant for several.
inline constexpr std::string_view kAnyGpu = "<GPU>";

struct TextPart {
  std::string_view text;
  bool code = false;
};
// Code is what stands in `backticks`, and a command of ndp with its GPU and options.
std::vector<TextPart> SplitCode(std::string_view text);

// As Wrap, but each command that is advised gets a line of its own, and is never broken.
std::string WrapAdvice(std::string_view text, std::size_t indent, std::size_t width = 80);

// As WrapAdvice, but breaks after a colon or semicolon if it can.
std::string WrapStep(std::string_view text, std::size_t indent, std::size_t width = 80);

}  // namespace ndp::report
