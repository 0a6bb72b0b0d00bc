// Adds what a node's plugin reports to what the API server's objects say. Pure, any thread.
#pragma once

#include "kubectl/fleet.h"
#include "kubectl/plugin.h"

namespace ndp::kubectl {

// Sets the node's counts, waits and warnings. Without a report, a node that needs attention gets
// the plugin's error as its fault. A fault that the Node object has told stays.
void AddReport(const PluginStatus& plugin, NodeGpus& node);

}  // namespace ndp::kubectl
