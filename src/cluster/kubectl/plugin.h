// Finds the device plugins of nodes, and reads their reports.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"
#include "report/api_change.h"
#include "report/node_report.h"

namespace ndp::kubectl {

// Its value names the configuration file of a node.
inline constexpr char kConfigLabel[] = "nvidia.com/device-plugin.config";

class Cluster;

struct PluginPod {
  std::string name_space, name, port;
  bool ready = false;
  std::string container;
  bool declares_port = false;  // only our own manifests do
  bool pending = false;        // it has no log yet
  bool deleted = false;
  std::string start_problem = {};  // set only by ReadPlugins
};
// An error if the node has none, or its pods cannot be read. An empty `name_space` means all.
Result<PluginPod> FindPluginPod(Cluster& cluster, const std::string& node,
                                const std::string& name_space);

// Ends the error for a node without a plugin pod, as long as no better explanation is known.
inline constexpr std::string_view kServiceNeedsPod =
    "; ndp.service also needs such a pod to show its status";

struct PluginStatus {
  std::optional<report::NodeReport> report;
  std::string error;    // why there is no report
  bool absent = false;  // it is certain that the node has no plugin that is ready
  std::optional<report::ApiChange> api_change = {};
  std::string standby = {};  // a second pod leaves the node to that one: its name, and why
  bool unreachable = false;  // ndp's pod is ready, but the API server cannot reach its port
  bool has_no_pod = false;   // not even one that is starting
};
std::vector<PluginStatus> ReadPlugins(Cluster& cluster, const std::vector<std::string>& nodes);

// Whether a pod, or the template of one, has a device plugin for these GPUs.
bool IsPluginPod(const doc::Value& pod);

// The path of this list. The API server answers it from an index in its memory.
std::string PodsOfNode(const std::string& node);

}  // namespace ndp::kubectl
