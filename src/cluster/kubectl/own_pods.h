// Why a pod of ndp is not created, does not start, or does not answer on its status port.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "doc/value.h"
#include "kubectl/access/cluster.h"

namespace ndp::kubectl {

// What this file and its callers read of a pod, as Query::fields.
inline constexpr std::string_view kOwnPodFields =
    "{metadata: {name, namespace, uid, deletionTimestamp}, "
    "spec: {nodeName, affinity: {nodeAffinity}, restartPolicy, volumes: {hostPath}, "
    "containers: {name, command, args, ports}}, "
    "status: {phase, conditions: {type, status, message}, "
    "containerStatuses: {name, state, lastState, restartCount}, "
    "initContainerStatuses: {name, state, lastState}}}";

// The node of a DaemonSet's pod, even if the pod has not been scheduled.
std::string TargetNodeOf(const doc::Value& pod);

// For each pod, why it does not start and the command that tells more. Empty if nothing is known to
// hinder the pod. Reads events only for pending pods whose status has no cause.
std::vector<std::string> ReadStartProblems(Cluster& cluster, const std::vector<doc::Value>& pods);

// The newest event that says why a DaemonSet with `name` in its name cannot create pods, as a
// clause that begins with a semicolon. Empty if there is none, or if events cannot be read.
std::string ReadCreateProblem(Cluster& cluster, const std::string& name_space,
                              std::string_view name);

// Both take a failed request to `pods/proxy`. The API server has just listed the pod, so silence
// comes from the network between the two.
bool IsPortUnreachable(const kube::ApiResponse& answer);
std::string StatusPortError(const kube::ApiResponse& answer, std::string_view port);

}  // namespace ndp::kubectl
