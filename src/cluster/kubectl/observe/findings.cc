#include "kubectl/observe/findings.h"

#include <fmt/format.h>

#include <algorithm>
#include <string_view>
#include <utility>
#include <vector>

#include "base/one_line.h"
#include "base/table.h"
#include "base/text.h"
#include "report/advice_text.h"

namespace ndp::kubectl {
namespace {

std::string_view ObservedEffect(const Reason& reason, bool blocks, bool cleared = false) {
  if (blocks) return cleared ? "would have withheld" : "would withhold";
  if (reason == Reason::kDriverUnavailable) return "not observed";
  if (reason == Reason::kPartlyObserved) return "partly observed";
  return cleared ? "would have warned" : "would warn";
}

std::string HistoryEntryText(const report::HistoryEntry& entry, std::string_view effect,
                             std::size_t width) {
  const std::string gpu = entry.index ? fmt::to_string(*entry.index) : entry.gpu;
  return Wrap(fmt::format("    {}: {}: {}", gpu.empty() ? "All GPUs" : "GPU " + gpu, effect,
                          entry.message),
              6, width) +
         Wrap(fmt::format("      first {}, {}{}", ObservedTimeText(entry.first),
                          entry.active ? "still present" : "last " + ObservedTimeText(entry.last),
                          entry.count > 1 ? fmt::format(", {} times", entry.count) : ""),
              6, width);
}

}  // namespace

// GPUs with the same finding share a line.
std::string ObservedFindingsText(const report::NodeReport& observed, std::size_t width) {
  std::vector<std::pair<const Condition*, std::vector<std::string>>> findings;
  for (const report::ConditionReport& each : observed.conditions) {
    auto same = std::ranges::find_if(findings, [&each](const auto& other) {
      return other.first->message == each.message && other.first->next_step == each.next_step &&
             other.first->blocks == each.blocks;
    });
    if (same == findings.end()) same = findings.insert(same, {&each, {}});
    const std::string gpu = each.index ? fmt::to_string(*each.index) : each.target.gpu;
    if (!gpu.empty() && std::ranges::count(same->second, gpu) == 0) same->second.push_back(gpu);
  }
  std::string text;
  for (auto at = findings.begin(); at != findings.end(); ++at) {
    const auto& [condition, gpus] = *at;
    text +=
        Wrap(fmt::format("  {}: {}: {}", gpus.empty() ? "All GPUs" : "GPU " + Join(gpus, ", "),
                         ObservedEffect(condition->reason, condition->blocks), condition->message),
             4, width);
    if (at + 1 != findings.end() && at[1].first->next_step == condition->next_step) continue;
    text += report::WrapStep("    Next step: " + condition->next_step, 4, width);
  }
  return text;
}

std::string ObserverHistoryText(const report::ObserverHistory& history, std::size_t width) {
  std::string text;
  for (const bool blocks : {true, false}) {
    for (const report::HistoryEntry& each : history.findings) {
      // A node in MIG mode would repeat this for each GPU.
      const bool is_lasting_gap =
          each.active && each.count == 1 && each.reason == Reason::kPartlyObserved;
      if (each.blocks != blocks || is_lasting_gap) continue;
      text += HistoryEntryText(each, ObservedEffect(each.reason, blocks, !each.active), width);
    }
  }
  // These often explain why the other plugin withholds a GPU.
  for (const report::HistoryEntry& xid : history.xids) {
    const auto is_its_finding = [&xid](const report::HistoryEntry& each) {
      return each.gpu == xid.gpu && each.reason == xid.reason;
    };
    if (std::ranges::any_of(history.findings, is_its_finding)) continue;
    text += HistoryEntryText(xid, xid.blocks ? "fault" : "not a fault for ndp", width);
  }
  if (history.dropped > 0) text += fmt::format("    Older entries dropped: {}\n", history.dropped);
  return text;
}

std::string RecentXidsText(const report::NodeReport& observed, std::size_t width) {
  std::string text;
  for (const report::GpuReport& gpu : observed.gpus) {
    for (const report::XidReport& xid : gpu.recent_xids) {
      text += Wrap(
          fmt::format("  GPU {}: not a fault for ndp: XID {}: {}", gpu.index, xid.xid, xid.meaning),
          4, width);
    }
  }
  return text;
}

std::string ObservedTimeText(WallTime time) {
  const std::string text = FormatWallTime(time);
  return text.substr(0, text.find('.')) + "Z";
}

}  // namespace ndp::kubectl
