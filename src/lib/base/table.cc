#include "base/table.h"

#include <fmt/core.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <tuple>

#include "base/one_line.h"
#include "base/text.h"

namespace ndp {
namespace {

constexpr std::size_t kGap = 2;
constexpr std::size_t kNarrowest = 8;

// Takes the words that fit from `text`. A longer word is divided.
std::string_view TakeLine(std::string_view& text, std::size_t width) {
  std::size_t end = text.size();
  if (TextWidth(text) > width) {
    end = 0;
    while (TextWidth(text.substr(0, end + 1)) <= width) ++end;
    while ((text[end] & 0xC0) == 0x80) --end;
    if (const std::size_t blank = text.rfind(' ', end);
        blank != std::string_view::npos && blank > 0)
      end = blank;
  }
  const std::string_view line = text.substr(0, end);
  text = Trim(text.substr(end));
  return line;
}

void Fit(const std::vector<TableRow>& rows, const TableFit& fit, std::vector<std::size_t>& widths) {
  const auto too_wide = [&fit](const std::vector<std::size_t>& all) {
    std::size_t total = 0;
    for (const std::size_t width : all) total += width == 0 ? 0 : width + kGap;
    return fit.width > 0 && total > fit.width + kGap;
  };
  // A list of names may take several lines before a column is given up for it.
  constexpr std::size_t kReadable = 24;
  std::vector<std::size_t> wanted = widths;
  std::vector<std::size_t> longest(widths.size());  // word
  for (const std::size_t column : fit.may_wrap) {
    for (const TableRow& row : rows) {
      for (const std::string_view word : Split(row.cells[column], ' '))
        longest[column] = std::max(longest[column], TextWidth(word));
    }
    wanted[column] = std::min(widths[column], std::max(longest[column], kReadable));
  }
  for (const std::size_t column : fit.may_drop) {
    if (too_wide(wanted)) wanted[column] = widths[column] = 0;
  }
  if (fit.may_wrap.empty()) return;
  // A word is divided only if no other column can give way.
  const auto spare = [&](std::size_t i) {
    return std::tuple(widths[i] > wanted[i], widths[i] > std::max(longest[i], kNarrowest),
                      widths[i]);
  };
  while (too_wide(widths)) {
    std::size_t& widest = widths[std::ranges::max(fit.may_wrap, {}, spare)];
    if (widest <= kNarrowest) break;
    --widest;
  }
}

}  // namespace

std::size_t TerminalWidth() {
  if (isatty(STDOUT_FILENO) == 0) return 0;
  if (winsize size{}; ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 0) {
    return size.ws_col;
  }
  // `kubectl exec -t` sets the size only after the program has started.
  const char* variable = std::getenv("COLUMNS");  // NOLINT(concurrency-mt-unsafe): nobody sets it
  const auto columns = ParseUnsigned(variable == nullptr ? "" : variable).value_or(0);
  return columns > 0 ? columns : 100;
}

bool TerminalIsDumb() {
  const char* variable = std::getenv("TERM");  // NOLINT(concurrency-mt-unsafe): nobody sets it
  return variable != nullptr && std::string_view(variable) == "dumb";
}

std::string InColour(std::string_view text, std::string_view colour) {
  return colour.empty() ? std::string(text) : fmt::format("\x1b[{}m{}\x1b[0m", colour, text);
}

std::string TableText(std::vector<TableRow> rows, const TableFit& fit) {
  std::vector<std::size_t> widths(rows.front().cells.size());
  for (TableRow& row : rows) {
    row.cells.resize(widths.size());
    for (std::size_t i = 0; i < widths.size(); ++i) {
      row.cells[i] = Printable(row.cells[i]);
      if (&row == &rows.front() || row.cells[i].empty()) continue;
      widths[i] = std::max({widths[i], TextWidth(row.cells[i]), TextWidth(rows.front().cells[i])});
    }
  }
  Fit(rows, fit, widths);
  std::string out;
  for (const TableRow& row : rows) {
    std::vector<std::string_view> rest(row.cells.begin(), row.cells.end());
    for (bool more = true; more;) {
      more = false;
      std::string line;
      for (std::size_t i = 0; i < widths.size(); ++i) {
        if (widths[i] == 0) continue;
        const std::string_view part = TakeLine(rest[i], widths[i]);
        line.append(part).append(widths[i] + kGap - TextWidth(part), ' ');
        more = more || !rest[i].empty();
      }
      line.erase(line.find_last_not_of(' ') + 1);
      out += InColour(line, row.colour) + '\n';
    }
  }
  return out;
}

}  // namespace ndp
