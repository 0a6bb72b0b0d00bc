// Finds a rolling update that waits for the GPUs of its own old pods.
#pragma once

#include <optional>
#include <string>

#include "kubectl/access/cluster.h"
#include "kubectl/why/why.h"

namespace ndp::kubectl {

// Empty if the pod is not of a Deployment.
std::string DeploymentOfPod(const doc::Value& pod);

// For a pod without a node. Not set if there is no such update, or if it cannot be read.
std::optional<StuckRollout> ReadStuckRollout(Cluster& cluster, const PodFacts& facts);

}  // namespace ndp::kubectl
