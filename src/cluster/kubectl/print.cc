#include "kubectl/print.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <numeric>
#include <utility>

#include "base/one_line.h"
#include "base/text.h"
#include "doc/json.h"
#include "report/advice_text.h"

namespace ndp::kubectl {
namespace {

constexpr std::size_t kGap = 2;

}  // namespace

void TableColumns::Fit(const Cells& cells) {
  for (std::size_t i = 0; i < cells.size(); ++i)
    widths[i] = std::max(widths[i], TextWidth(cells[i]));
}

std::size_t TableColumns::width() const {
  return std::accumulate(widths.begin(), widths.end(), kGap * widths.size());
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

void PrintTable(const Cells& heading, const std::function<void(const TakeRow&)>& rows,
                const TableFit& fit, const Print& print) {
  const auto escaped = [](Cells cells) {
    for (std::string& cell : cells) cell = Printable(cell);
    return cells;
  };
  const std::string sides(heading.size(), '<');
  TableColumns columns{.sides = sides};
  columns.Fit(heading);
  rows([&](Cells cells) { columns.Fit(escaped(std::move(cells))); });
  if (fit.width == 0 || columns.width() <= fit.width + kGap) {
    print(columns.Line(heading));
    return rows([&](Cells cells) { print(columns.Line(escaped(std::move(cells)))); });
  }
  constexpr std::size_t kRowsAtOnce = 1000;
  std::vector<TableRow> part = {{heading}};
  rows([&](Cells cells) {
    if (part.size() > kRowsAtOnce) print(TableText(std::exchange(part, {{heading}}), fit));
    std::ranges::replace(cells, std::string(), std::string("-"));
    part.push_back({std::move(cells)});
  });
  print(TableText(std::move(part), fit));
}

void PrintJsonLists(const std::vector<JsonList>& lists, const std::vector<std::string>& unknown,
                    const Print& print) {
  const auto nested = [](const doc::Value& value, std::string_view new_line) {
    return fmt::to_string(fmt::join(Split(doc::ToJson(value, 2), '\n'), new_line));
  };
  print("{\n");
  for (const auto& [key, count, item] : lists) {
    print(fmt::format("  \"{}\": [", key));
    for (std::size_t i = 0; i < count; ++i)
      print("\n    " + nested(item(i), "\n    ") + (i + 1 < count ? "," : "\n  "));
    print("],\n");
  }
  print(fmt::format("  \"unknown\": {}\n}}\n",
                    nested(std::vector<doc::Value>(unknown.begin(), unknown.end()), "\n  ")));
}

std::string NoMatchText(std::string_view selector) {
  return fmt::format("no GPU node matches \"{}\"", OneLine(selector));
}

std::string WithoutAdvice(std::string_view text) {
  // The kubelet keeps this much of a log, and the error can be in its first or its last line.
  constexpr std::size_t kLongest = 2048;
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

std::string FirstOf(std::span<const std::string> names) {
  constexpr std::size_t kMost = 5;
  const std::string first = Join(names.first(std::min(kMost, names.size())), ", ");
  return names.size() <= kMost ? first : fmt::format("{} and {} more", first, names.size() - kMost);
}

std::string AnswerText(const std::string& subject, const Answer& answer,
                       const std::vector<std::string>& evidence,
                       const std::vector<std::string>& unknown, std::size_t width) {
  std::string out = Wrap(fmt::format("{}: {}.", subject, answer.text), 0, width);
  const auto add = [&](const std::string& text) { out += Wrap("  " + text, 2, width); };
  for (const std::string& detail : answer.details) add(detail);
  for (const std::string& part : unknown) add("Not known: " + part);
  if (!evidence.empty()) out += "Evidence:\n";
  std::ranges::for_each(evidence, add);
  if (!answer.next_step.empty())
    out += report::WrapAdvice("Next step: " + answer.next_step, 0, width);
  return out;
}

}  // namespace ndp::kubectl
