#include "report/observer_history.h"

#include <string_view>

#include "doc/fields.h"

namespace ndp::report {
namespace {

struct HistoryFormat {
  static void Fields(auto& io, doc::Is<HistoryEntry> auto& entry) {
    io("reason", entry.reason);
    io("index", entry.index);
    io("gpu", entry.gpu, !entry.gpu.empty());
    io("message", entry.message);
    io("blocks", entry.blocks);
    io("active", entry.active);
    io("first", entry.first);
    io("last", entry.last);
    io("count", entry.count);
  }

  static void Fields(auto& io, doc::Is<ObserverHistory> auto& history) {
    io("since", history.since);
    io("findings", history.findings);
    io("xids", history.xids);
    io("dropped", history.dropped);
  }
};

}  // namespace

void AddHistory(const ObserverHistory& history, doc::Value& json) {
  json.Set("history", doc::Write(HistoryFormat(), history));
}

std::optional<ObserverHistory> HistoryIn(const doc::Value& json) {
  std::string_view wrong;
  auto history = doc::Read<ObserverHistory>(HistoryFormat(), json.At("history"), &wrong);
  if (!wrong.empty() || history.since == WallTime()) return std::nullopt;
  return history;
}

std::vector<doc::Value> HistoryLines(const ObserverHistory& history) {
  std::vector<doc::Value> lines;
  lines.push_back(doc::MapOf(
      {{"kind", "start"}, {"since", FormatWallTime(history.since)}, {"dropped", history.dropped}}));
  const auto add = [&lines](std::string_view kind, const HistoryEntry& entry) {
    lines.emplace_back(doc::Write(HistoryFormat(), entry)).Set("kind", kind);
  };
  for (const HistoryEntry& each : history.findings) add("finding", each);
  for (const HistoryEntry& each : history.xids) add("xid", each);
  return lines;
}

}  // namespace ndp::report
