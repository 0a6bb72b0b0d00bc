// What the two conditions of the Node say. Pure.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "agent/plugin_watch.h"
#include "report/node_report.h"

namespace ndp::agent {

inline constexpr char kGpuHealthy[] = "GPUHealthy";
inline constexpr char kPluginNotRunning[] = "PluginNotRunning";

struct Verdict {
  std::string status;  // "True", "False" or "Unknown"
  std::string reason, message;

  bool operator==(const Verdict&) const = default;
};

// Both are not set while the condition should stay as it is.

// False while a fault blocks a GPU. It names the worst one.
std::optional<Verdict> HealthVerdict(const report::NodeReport& report, const PluginFacts& plugin);
// False only if a reboot or another machine would help, and ndp cannot. That takes `least_gpus`
// broken GPUs, or all that the node has. True only while it offers a GPU.
std::optional<Verdict> RepairVerdict(const report::NodeReport& report, const PluginFacts& plugin,
                                     int least_gpus);

// Why a plugin that is down has ended, as far as we know.
Verdict VerdictOfDownPlugin(const PluginFacts& plugin);

}  // namespace ndp::agent
