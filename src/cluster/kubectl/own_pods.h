// Why a pod of ndp is not created, does not start, or does not answer on its status port.
#pragma once

#include <cstddef>
#include <functional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "doc/value.h"
#include "kubectl/access/cluster.h"
#include "kubectl/print.h"

namespace ndp::kubectl {

// What this file and its callers read of a pod, as Query::fields.
inline constexpr std::string_view kOwnPodFields =
    "{metadata: {name, namespace, uid, deletionTimestamp, "
    "annotations: {kubernetes.io/config.mirror}}, "
    "spec: {nodeName, affinity: {nodeAffinity}, restartPolicy, volumes: {hostPath}, "
    "containers: {name, command, args, ports}}, "
    "status: {phase, conditions: {type, status, message}, "
    "containerStatuses: {name, state, lastState, restartCount}, "
    "initContainerStatuses: {name, state, lastState}}}";

// The node of a DaemonSet's pod, even if the pod has not been scheduled.
std::string TargetNodeOf(const doc::Value& pod);

// For a new ndp pod that waits on a node with report::kFullLabel. `old_pod`: "namespace/name".
Answer WaitsOnFullNode(const std::string& node, const std::string& old_pod);

// Why pods do not start, with the command that tells more. It keeps only the few pods whose events
// it needs: pending ones whose status has no cause.
class StartProblems {
 public:
  // Returns the pod's index.
  std::size_t Add(const doc::Value& pod);
  // After the last Add. The first is for a callback of Cluster::AskEach, and this object must exist
  // until it has called `then`. The second waits.
  void AskEvents(Cluster& cluster, const std::function<void()>& then);
  void ReadEvents(Cluster& cluster);
  // Empty if nothing is known to hinder the pod.
  const std::string& operator[](std::size_t index) const { return texts_[index]; }

 private:
  std::vector<std::string> texts_;
  std::vector<std::pair<std::size_t, doc::Value>> unexplained_;
  std::size_t unanswered_ = 0;
};

// The newest event that says why a DaemonSet with `name` in its name cannot create pods, as a
// clause that begins with a semicolon. Empty if there is none, or if events cannot be read.
std::string ReadCreateProblem(Cluster& cluster, const std::string& name_space,
                              std::string_view name);

// The number in an item of a container's `ports`; ndp's default if that is null.
std::string PortNumberOf(const doc::Value& port);

// Sends a request for the pod's /status.json, as Cluster::Send does. A report past a limit is an
// error with `too_large`.
struct StatusPort {
  std::string node, name_space, pod, port;
};
void AskStatus(Cluster& cluster, const StatusPort& port, Cluster::Then then);

// Both take a failed request to `pods/proxy`. The API server has just listed the pod, so silence
// comes from the network between the two.
bool IsPortUnreachable(const kube::ApiResponse& answer);
std::string StatusPortError(const kube::ApiResponse& answer, std::string_view port);

}  // namespace ndp::kubectl
