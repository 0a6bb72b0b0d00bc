#include "observe/history.h"

#include <algorithm>
#include <utility>

namespace ndp::observe {
namespace {

using report::HistoryEntry;

bool IsSameEntry(const HistoryEntry& a, const HistoryEntry& b) {
  return a.gpu == b.gpu && a.reason == b.reason && a.blocks == b.blocks;
}

HistoryEntry EntryOf(const report::ConditionReport& condition) {
  return {.gpu = condition.target.gpu,
          .index = condition.index,
          .reason = condition.reason,
          .message = condition.message,
          .blocks = condition.blocks};
}

// Adds or updates the entry, but leaves the counting to the caller.
HistoryEntry& Upsert(std::vector<HistoryEntry>& entries, const HistoryEntry& seen, WallTime now) {
  auto entry = std::ranges::find_if(
      entries, [&seen](const HistoryEntry& each) { return IsSameEntry(each, seen); });
  if (entry == entries.end()) {
    entry = entries.insert(entry, seen);
    entry->first = now;
    entry->count = 0;
  }
  if (seen.index) entry->index = seen.index;
  entry->message = seen.message;
  entry->last = now;
  return *entry;
}

}  // namespace

void HistoryKeeper::OnConditions(const std::vector<report::ConditionReport>& conditions,
                                 WallTime now) {
  std::vector<HistoryEntry> current;
  for (const report::ConditionReport& each : conditions) {
    if (each.cause != Cause::kTransition) current.push_back(EntryOf(each));
  }
  for (HistoryEntry& entry : history_.findings) {
    if (!entry.active) continue;
    entry.last = now;
    entry.active = std::ranges::any_of(
        current, [&entry](const HistoryEntry& each) { return IsSameEntry(each, entry); });
  }
  for (const HistoryEntry& each : current) {
    HistoryEntry& entry = Upsert(history_.findings, each, now);
    if (!entry.active) ++entry.count;
    entry.active = true;
  }
  for (const bool blocks : {true, false}) DropOldest(history_.findings, blocks);
}

void HistoryKeeper::OnXid(const HistoryEntry& xid, WallTime now) {
  Upsert(history_.xids, xid, now).count += xid.count;
  DropOldest(history_.xids, xid.blocks);
}

report::ObserverHistory HistoryKeeper::At(WallTime now) const {
  report::ObserverHistory history = history_;
  for (HistoryEntry& entry : history.findings) {
    if (entry.active) entry.last = now;
  }
  return history;
}

void HistoryKeeper::DropOldest(std::vector<HistoryEntry>& entries, bool blocks) {
  const auto may_drop = [blocks](const HistoryEntry& each) {
    return !each.active && each.blocks == blocks;
  };
  while (std::ranges::count_if(entries, may_drop) > kMostEntries) {
    entries.erase(std::ranges::min_element(entries, {}, [&](const HistoryEntry& each) {
      return std::pair(!may_drop(each), each.last);
    }));
    ++history_.dropped;
  }
}

}  // namespace ndp::observe
