// The agent's client with an event loop of its own, for Linux machines without kubectl.
#pragma once

#include <memory>

#include "base/result.h"
#include "kube/api_access.h"
#include "kubectl/access/transport.h"

namespace ndp::kubectl {

// Without files, it uses the pod's service account. kUnsupported: the kubeconfig needs kubectl.
Result<std::unique_ptr<Transport>> OpenBuiltInClient(const kube::KubeconfigChoice& kubeconfig);

}  // namespace ndp::kubectl
