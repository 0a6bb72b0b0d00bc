// What an observer has seen since its start: the key "history" of its /status.json. Pure, any
// thread.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/reasons.h"
#include "doc/value.h"

namespace ndp::report {

// All occurrences of one condition, or of one XID, on one GPU.
struct HistoryEntry {
  std::string gpu;  // UUID or PCI address; empty: all GPUs
  std::optional<unsigned> index;
  Reason reason;
  std::string message;  // of the last occurrence
  bool blocks = false;
  bool active = false;  // the condition has not cleared; always false for an XID
  WallTime first, last;
  std::uint64_t count = 0;
};

struct ObserverHistory {
  WallTime since;
  std::vector<HistoryEntry> findings, xids;  // in the order of their first occurrence
  std::uint64_t dropped = 0;                 // entries that exceeded the limits
};

// Adds the history to the JSON of a NodeReport, or of a node of `kubectl ndp observe`.
void AddHistory(const ObserverHistory& history, doc::Value& json);
// Nullopt if the report has no valid history.
std::optional<ObserverHistory> HistoryIn(const doc::Value& json);
// The same data as flat objects, for the lines of a recording.
std::vector<doc::Value> HistoryLines(const ObserverHistory& history);

}  // namespace ndp::report
