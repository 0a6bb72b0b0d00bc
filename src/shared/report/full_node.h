// What the agent, `kubectl ndp` and the chart (ndp.pluginAffinity) know about full nodes.
#pragma once

namespace ndp::report {

// On a node at its pod limit, with the node's UID as its value. A second ndp pod then waits until
// the first has gone, instead of preempting another pod.
inline constexpr char kFullLabel[] = "nvidia.com/ndp.full";

}  // namespace ndp::report
