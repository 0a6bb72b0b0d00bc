// Groups what a node reports. The overview, `why` and `top` print this view, and do not
// interpret conditions themselves. Pure, any thread.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"
#include "report/impact.h"
#include "report/node_report.h"

namespace ndp::kubectl {

using report::Impact;

// "broken", "fenced", "waiting", "degraded" or "warning"; empty for kNote.
std::string_view NameOf(Impact impact);

// A condition, the same condition of several GPUs, or a released driver, which has no reason.
struct NodeFinding {
  Impact impact = Impact::kNote;
  Reason reason;
  Remedy remedy = Remedy::kNone;
  bool harms_pods = false;  // otherwise it at most keeps new pods off the devices
  bool is_of_node = false;  // it is about the configuration or the whole node
  std::set<unsigned> gpus;
  std::set<std::string> resources;    // empty: all
  std::vector<std::string> messages;  // several only for a wait, whose messages name its pods
  std::string next_step;
  std::vector<std::string> awaited_pods;  // see report::AwaitedPods

  bool waits() const { return impact == Impact::kChanging || impact == Impact::kHeld; }
  bool is_node_warning() const { return is_of_node && impact == Impact::kWarning; }
  bool is_unusable_driver() const { return is_of_node && reason == Reason::kDriverUnavailable; }
  std::string Message() const;  // "GPU 1, 5: XID 48"
  // With the command that deletes the awaited pods.
  std::string Step() const;
  std::string Text() const;  // "GPU 1, 5: XID 48. Next step: …"
};

struct NodeView {
  std::vector<NodeFinding> findings;  // the worst first
  // The numbers of Unhealthy devices, by resource. Each device counts under its worst impact.
  std::map<std::string, std::map<Impact, std::int64_t>> unhealthy;
  std::int64_t degraded_gpus = 0;
  std::optional<WallTime> evict_at;  // the earliest deadline of the findings

  Impact worst() const { return findings.empty() ? Impact::kNote : findings.front().impact; }
  bool harms_pods() const { return !findings.empty() && findings.front().harms_pods; }
  std::int64_t Count(Impact impact) const;  // of Unhealthy devices, in all resources
};

// With `pod`, the view has only the findings about that pod's GPUs, and no numbers. A condition of
// another device on these GPUs is then a note.
NodeView ViewOf(const report::NodeReport& node, const doc::Value* pod = nullptr);

// The worst impact in the pod's view, without general warnings about the node. It reads only the
// pod's metadata. `request`: its RequestOf.
Impact WorstImpactOn(const report::NodeReport& node, const doc::Value& pod,
                     std::map<std::string, std::int64_t> request);

}  // namespace ndp::kubectl
