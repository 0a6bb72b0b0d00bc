#include "kubectl/print.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>

#include "base/one_line.h"
#include "base/text.h"
#include "doc/json.h"

namespace ndp::kubectl {

void TableColumns::Fit(const Cells& cells) {
  for (std::size_t i = 0; i < cells.size(); ++i)
    widths[i] = std::max(widths[i], TextWidth(cells[i]));
}

std::string TableColumns::Line(const Cells& cells, std::string_view last) const {
  std::string line;
  for (std::size_t i = 0; i < cells.size(); ++i) {
    const std::string cell = cells[i].empty() ? "-" : cells[i];
    line += fmt::format(fmt::runtime(sides[i] == '<' ? "{:<{}}  " : "{:>{}}  "), cell, widths[i]);
  }
  line += last;
  return line.erase(line.find_last_not_of(' ') + 1) + '\n';
}

void PrintJsonList(std::string_view key, std::size_t count,
                   const std::function<doc::Value(std::size_t)>& item,
                   const std::vector<std::string>& unknown, const Print& print) {
  const auto nested = [](const doc::Value& value, std::string_view new_line) {
    return fmt::to_string(fmt::join(Split(doc::ToJson(value, 2), '\n'), new_line));
  };
  print(fmt::format("{{\n  \"{}\": [", key));
  for (std::size_t i = 0; i < count; ++i)
    print("\n    " + nested(item(i), "\n    ") + (i + 1 < count ? "," : "\n  "));
  print(fmt::format("],\n  \"unknown\": {}\n}}\n",
                    nested(std::vector<doc::Value>(unknown.begin(), unknown.end()), "\n  ")));
}

std::string WithoutAdvice(std::string_view text) {
  constexpr std::size_t kLongest = 1000;
  std::string line;
  for (const char c : Trim(text)) {
    const bool blank = c == ' ' || c == '\n' || c == '\t';
    if (!blank || !line.ends_with(' ')) line += blank ? ' ' : c;
  }
  std::size_t end = std::min(ToLower(line).find("next step"), kLongest);
  if (end >= line.size()) return line;
  while (end > 0 && (line[end] & 0xC0) == 0x80) --end;  // not inside a UTF-8 character
  return line.substr(0, end) + "…";
}

std::string Quoted(std::string_view text) {
  std::string inner = WithoutAdvice(text);
  std::ranges::replace(inner, '"', '\'');
  return fmt::format("\"{}\"", inner);
}

std::string AnswerText(const std::string& subject, const Answer& answer,
                       const std::vector<std::string>& unknown, std::size_t width) {
  std::string out = Wrap(fmt::format("{}: {}.", subject, answer.text), 0, width);
  const auto add = [&](const std::string& text) { out += Wrap("  " + text, 2, width); };
  for (const std::string& detail : answer.details) add(detail);
  for (const std::string& part : unknown) add("Not known: " + part);
  if (!answer.next_step.empty()) out += Wrap("Next step: " + answer.next_step, 0, width);
  return out;
}

}  // namespace ndp::kubectl
