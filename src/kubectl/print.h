// Tables and JSON, printed piece by piece: the whole output for a large cluster takes megabytes.
// Pure, any thread.
#pragma once

#include <cstddef>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"

namespace ndp::kubectl {

using Print = std::function<void(std::string_view)>;
using Cells = std::vector<std::string>;

// Fit all rows first, and then make their lines.
struct TableColumns {
  std::string_view sides;  // for each column: '<' aligns to the left, '>' to the right
  std::vector<std::size_t> widths = std::vector<std::size_t>(sides.size());

  void Fit(const Cells& cells);
  // Empty cells become "-". `last` follows the columns as it is.
  std::string Line(const Cells& cells, std::string_view last = "") const;
};

// {"<key>": [item(0), item(1), …], "unknown": […]}
void PrintJsonList(std::string_view key, std::size_t count,
                   const std::function<doc::Value(std::size_t)>& item,
                   const std::vector<std::string>& unknown, const Print& print);

}  // namespace ndp::kubectl
