// What the two conditions of the Node say. Pure.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "agent/plugin_watch.h"
#include "base/clock.h"
#include "report/node_report.h"

namespace ndp::agent {

inline constexpr char kGpuHealthy[] = "GPUHealthy";
inline constexpr char kPluginNotRunning[] = "PluginNotRunning";

struct Verdict {
  std::string status;  // "True", "False" or "Unknown"
  std::string reason, message;

  bool operator==(const Verdict&) const = default;
};

struct RepairRules {
  int least_gpus = 1;      // that must be broken; all of a node that has fewer
  WallTime overdue_since;  // a fault that has begun before this will not end by itself any more
  WallTime now = {};
  Verdict present = {};  // what the node's condition says now
};

// Both are not set while the condition should stay as it is.

// False while a fault blocks a GPU. It names the worst one.
std::optional<Verdict> HealthVerdict(const report::NodeReport& report, const PluginFacts& plugin);
// False only if a reboot or another machine would help, and ndp cannot. True only while the node
// offers a GPU.
std::optional<Verdict> RepairVerdict(const report::NodeReport& report, const PluginFacts& plugin,
                                     const RepairRules& rules);
// Whether time alone can change what the condition means for RepairVerdict.
bool CanBecomeOverdue(const report::ConditionReport& condition);

// Why a plugin that is down has ended, as far as we know.
Verdict VerdictOfDownPlugin(const PluginFacts& plugin);

}  // namespace ndp::agent
