// What `kubectl ndp` reads of Dynamic Resource Allocation: slices, claims and classes.
#pragma once

#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/why/why.h"

namespace ndp::kubectl {

// Gives the nodes that offer their GPUs by DRA the numbers of their slices and claims, and counts
// the claims that are left on other nodes. Makes no request if all devices are allocatable through
// device plugins.
void ReadDraNodes(Cluster& cluster, Fleet& fleet);

// Those of the pod's claims that may be about GPUs.
void ReadClaimsOfPod(Cluster& cluster, PodFacts& facts);

}  // namespace ndp::kubectl
