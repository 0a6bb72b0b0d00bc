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

}  // namespace ndp::kubectl
