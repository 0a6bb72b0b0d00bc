// The next step of `kubectl ndp move` on one node. All its state is on the Node, so any process can
// go on from there (docs/adr/0022-a-move-keeps-its-state-on-the-node.md). Pure, any thread.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"
#include "kubectl/fleet.h"
#include "kubectl/plugin.h"

namespace ndp::kubectl {

// On a node whose move is not finished: {"to": "dra", "uncordon": true}. `uncordon` is set while
// the node has a cordon that the move has made.
inline constexpr std::string_view kMoveAnnotation = "nvidia.com/ndp.move";
bool IsMoving(const doc::Value& node);
// kDraApiName or kDevicePluginApiName; empty if the node is not moving.
std::string_view MovingTo(const doc::Value& node);
// The `fieldManager` of a move's patches. It tells our cordon from one that has replaced it.
inline constexpr std::string_view kMoveManager = "kubectl-ndp";

struct AllocatedClaim {
  std::string name, uid;          // the name has the namespace
  std::vector<std::string> pods;  // the UIDs of those for which it is reserved
};

struct MoveFacts {
  PluginStatus plugin;
  bool has_slices = false;
  std::vector<AllocatedClaim> claims;  // with devices of this node; up to date if `settled`
  std::vector<doc::Value> pods;        // bound to it or nominated for it
  doc::Value node;                     // must be read after the plugin's status
  // Before all this was read, the scheduler has had the time to see our last change.
  bool settled = false;
};

struct MoveAction {
  enum class Kind { kDone, kPatch, kSettle, kWait, kFail };
  Kind kind = Kind::kDone;
  std::string text;  // "cordoning", "waiting for …", or why it has failed
  // Of the Node; it is refused if that has changed. With kWait and kFail, it takes the move back,
  // and is null if that needs more than one step.
  doc::Value patch = {};
};

MoveAction NextMoveAction(std::string_view to, const MoveFacts& facts);

// The claims that are allocated, but not yet prepared, by the UID of a pod that waits for them.
std::multimap<std::string, std::string> UnpreparedClaims(const MoveFacts& facts);

}  // namespace ndp::kubectl
