#include "status/advice_text.h"

#include <algorithm>

#include "base/one_line.h"
#include "base/text.h"
#include "status/problems.h"

namespace ndp::status {
namespace {

bool IsCommandOfOtherProgram(const TextPart& part) {
  constexpr std::string_view kPrograms[] = {"kubectl label ", "nvidia-smi ", "systemctl "};
  return part.code && std::ranges::any_of(kPrograms, [&](std::string_view program) {
           return part.text.starts_with(program);
         });
}

std::string WrapClauses(std::string_view text, std::size_t indent, std::size_t width) {
  std::string out;
  std::string line;
  while (!text.empty()) {
    const std::size_t end = std::min({text.find(": "), text.find("; "), text.size() - 1}) + 1;
    const std::string_view clause = text.substr(0, end);
    text.remove_prefix(end);
    // A clause that needs several lines anyway may as well begin in this one.
    const bool fits_alone = indent + TextWidth(Trim(clause)) <= width;
    const std::string wrapped = Wrap(line + std::string(clause), indent, width);
    if (fits_alone &&
        std::ranges::count(wrapped, '\n') > std::ranges::count(Wrap(line, indent, width), '\n')) {
      out += Wrap(line, indent, width);
      line = std::string(indent, ' ').append(Trim(clause));
    } else {
      line += clause;
    }
  }
  return out + Wrap(line, indent, width);
}

std::string WithCommandLines(std::string_view text, std::size_t indent, std::size_t width,
                             decltype(&Wrap) wrap) {
  std::string out;
  std::size_t done = 0;
  const auto add_prose = [&](std::size_t end) {
    std::string_view prose = text.substr(done, end - done);
    // The punctuation after a command would begin the line.
    if (done > 0) prose.remove_prefix(std::min(prose.find_first_not_of(" ,;."), prose.size()));
    while (prose.ends_with(' ')) prose.remove_suffix(1);
    if (!prose.empty())
      out += wrap(std::string(done > 0 ? indent : 0, ' ').append(prose), indent, width);
  };
  for (const TextPart& part : SplitCode(text)) {
    if (!IsCommandOfOtherProgram(part)) continue;
    const auto at = static_cast<std::size_t>(part.text.data() - text.data());
    add_prose(at - 1);  // without the backticks
    out.append(indent + 2, ' ').append(OneLine(part.text)).append("\n");
    done = at + part.text.size() + 1;
  }
  add_prose(text.size());
  return out;
}

}  // namespace

std::string WrapAdvice(std::string_view text, std::size_t indent, std::size_t width) {
  return WithCommandLines(text, indent, width, Wrap);
}

std::string WrapStep(std::string_view text, std::size_t indent, std::size_t width) {
  return WithCommandLines(text, indent, width, WrapClauses);
}

}  // namespace ndp::status
