// Tables for terminals and pipes.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

namespace ndp {

// The columns of the terminal at standard output. 0 if that is a pipe or a file.
std::size_t TerminalWidth();
// Whether TERM says that the terminal understands no escape sequences.
bool TerminalIsDumb();

inline constexpr std::string_view kRed = "31";
inline constexpr std::string_view kGreen = "32";
inline constexpr std::string_view kYellow = "33";
inline constexpr std::string_view kCyan = "36";
// An empty `colour` leaves the text as it is.
std::string InColour(std::string_view text, std::string_view colour);

struct TableRow {
  std::vector<std::string> cells;
  std::string_view colour = {};
};

// What may give way if a table is wider than the terminal. Columns are given by their position.
struct TableFit {
  std::size_t width = 0;                   // 0: no limit
  std::vector<std::size_t> may_drop = {};  // left out in this order
  std::vector<std::size_t> may_wrap = {};  // then these go on in more lines, the widest first
};

// The first row has the headings. Cells are escaped as by Printable, and never cut. A column
// without any text below its heading is left out.
std::string TableText(std::vector<TableRow> rows, const TableFit& fit = {});

}  // namespace ndp
