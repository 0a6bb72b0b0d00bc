#include "base/one_line.h"

#include <algorithm>
#include <vector>

#include "base/text.h"

namespace ndp {

std::string OneLine(std::string_view text) {
  constexpr std::size_t kMaxBytes = 4096;
  constexpr std::size_t kEnd = 512;
  if (text.size() > kMaxBytes) {
    // Never cut a UTF-8 character in two.
    const auto begins = [text](std::size_t at) { return (text[at] & 0xC0) != 0x80; };
    std::size_t head = kMaxBytes - kEnd;
    while (head > 0 && !begins(head)) --head;
    std::size_t tail = text.size() - kEnd;
    while (tail < text.size() && !begins(tail)) ++tail;
    return OneLine(text.substr(0, head)) + "…" + OneLine(text.substr(tail));
  }
  return Printable(text);
}

std::size_t TextWidth(std::string_view text) {
  return static_cast<std::size_t>(
      std::ranges::count_if(text, [](char c) { return (c & 0xC0) != 0x80; }));
}

namespace {

// The words of the line. A command of ours in `backticks` counts as one.
std::vector<std::string_view> UnbrokenParts(std::string_view line) {
  std::vector<std::string_view> parts;
  while (true) {
    const bool is_command = line.starts_with("`ndp ") || line.starts_with("`kubectl ");
    const std::size_t closing = is_command ? line.find('`', 1) : std::string_view::npos;
    const std::size_t end = line.find(' ', closing == std::string_view::npos ? 0 : closing);
    parts.push_back(line.substr(0, end));
    if (end == std::string_view::npos) return parts;
    line.remove_prefix(end + 1);
  }
}

}  // namespace

std::string Wrap(std::string_view text, std::size_t indent, std::size_t width) {
  const std::string line = OneLine(text);
  std::string out;
  std::size_t column = 0;
  for (const std::string_view word : UnbrokenParts(line)) {
    if (width > 0 && column > indent && column + 1 + TextWidth(word) > width) {
      out.append("\n").append(indent, ' ');
      column = indent;
    } else if (word.data() != line.data()) {
      out += ' ';
      ++column;
    }
    out += word;
    column += TextWidth(word);
  }
  return out + '\n';
}

}  // namespace ndp
