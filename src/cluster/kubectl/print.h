// What `kubectl ndp` prints: tables, JSON, and the answers of `why`. Pure, any thread.
#pragma once

#include <cstddef>
#include <functional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/table.h"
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
  std::size_t width() const;  // with the gap after the last column
  // Empty cells become "-". `last` follows the columns as it is.
  std::string Line(const Cells& cells, std::string_view last = "") const;
};

// Calls `rows` twice, so that a long table is never in memory as a whole. Cells are escaped, and
// never cut.
using TakeRow = std::function<void(Cells)>;
void PrintTable(const Cells& heading, const std::function<void(const TakeRow&)>& rows,
                const TableFit& fit, const Print& print);

struct JsonList {
  std::string_view key;
  std::size_t count = 0;
  std::function<doc::Value(std::size_t)> item;
};
// {"<key>": [item(0), item(1), …], …, "unknown": […]}
void PrintJsonLists(const std::vector<JsonList>& lists, const std::vector<std::string>& unknown,
                    const Print& print);

// The message for a selector that leaves no node.
std::string NoMatchText(std::string_view selector);

// `text` and `next_step` have only our own words, and names that the API server has checked.
struct Answer {
  std::string text;                       // "no node has 4 nvidia.com/gpu free"
  std::vector<std::string> details = {};  // facts that show it
  std::string next_step = {};
  // For a pod without a node.
  enum class Kind {
    kOther,
    kShortage,  // it could run if other pods freed their devices
    kRefused,   // some nodes have room, but the scheduler does not choose them
  };
  Kind kind = Kind::kOther;
  bool lists_devices = false;  // `details` has all devices of the pod
};

// For messages of the kubelet or the scheduler, which can repeat parts of a pod. Cuts them where
// they would look like our advice.
std::string WithoutAdvice(std::string_view text);
// The same in quotes, for what a tenant can write: events, variables, a container's last words.
std::string Quoted(std::string_view text);
// "a, b, c, d, e and 2 more"
std::string FirstOf(std::span<const std::string> names);

// The whole output of `why`. The next step comes last. A `width` of 0 does not wrap.
std::string AnswerText(const std::string& subject, const Answer& answer,
                       const std::vector<std::string>& evidence,
                       const std::vector<std::string>& unknown, std::size_t width);

}  // namespace ndp::kubectl
