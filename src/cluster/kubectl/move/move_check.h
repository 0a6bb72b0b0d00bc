// What `kubectl ndp move` says before it changes a node. Pure, any thread.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "doc/value.h"
#include "kubectl/move/move_step.h"
#include "kubectl/quotas.h"

namespace ndp::kubectl {

struct MoveSurroundings {
  WallTime now = {};
  // Only a move to DRA needs the rest.
  std::string server_version;
  std::vector<doc::Value> device_classes;
  bool has_kueue = false;
  bool serves_v1beta1 = false;   // of resource.k8s.io
  std::optional<bool> preempts;  // a PriorityClass for users can; not set if that is not known
  std::string topology_policy;   // of the kubelet; empty if it is not known
  bool gate_is_off = false;      // the kubelet's DRAExtendedResource
};

struct MoveCheck {
  std::vector<std::string> obstacles;
  std::vector<std::string> losses;    // of new pods
  std::vector<std::string> warnings;  // what could end pods, or break other programs
};

// For MoveFacts::pods. The environment variables are the largest part of a pod.
doc::Value WithoutUnreadVariables(doc::Value pod);
// Whether the result of CheckMove can depend on `facts.claims`.
bool CheckNeedsClaims(std::string_view to, const MoveFacts& facts, WallTime now);
MoveCheck CheckMove(std::string_view to, const MoveFacts& facts, const MoveSurroundings& around);

// Those that give out the devices of nodes with these resource names.
GpuClasses ClassesFor(const std::set<std::string>& resources,
                      const std::vector<doc::Value>& classes);

}  // namespace ndp::kubectl
