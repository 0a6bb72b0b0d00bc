// What `kubectl ndp` prints: tables, JSON, and the answers of `why`. Pure, any thread.
#pragma once

#include <cstddef>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"

namespace ndp::kubectl {

// Gets the output piece by piece: all of it takes megabytes in a large cluster.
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

// `text` and `next_step` have only our own words, and names that the API server has checked.
struct Answer {
  std::string text;                       // "no node has 4 nvidia.com/gpu free"
  std::vector<std::string> details = {};  // facts that show it
  std::string next_step = {};
};

// For messages of the kubelet or the scheduler, which can repeat parts of a pod. Cuts them where
// they would look like our advice.
std::string WithoutAdvice(std::string_view text);
// The same in quotes, for what a tenant can write: events, variables, a container's last words.
std::string Quoted(std::string_view text);

std::string AnswerText(const std::string& subject, const Answer& answer,
                       const std::vector<std::string>& unknown, std::size_t width);

}  // namespace ndp::kubectl
