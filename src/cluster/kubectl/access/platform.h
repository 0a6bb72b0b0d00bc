// All that the plugin needs beyond POSIX. A build has platform_linux.cc or platform_portable.cc.
#pragma once

#include <memory>
#include <string>

#include "base/result.h"
#include "kube/api_access.h"
#include "kubectl/access/transport.h"

namespace ndp::kubectl::platform {

// A path from which this process and kubectl can read the kubeconfig repeatedly. Nothing is written
// to disk. kUnsupported: it is a pipe, and the platform cannot keep it in memory.
Result<std::string> Rereadable(const std::string& kubeconfig);

// For a child, before exec. Where the kernel can do so, it kills the child when its parent exits.
void ExitWithParent();

// The socket of `kubectl proxy`, in a private directory. The socket grants the user's permissions,
// so the proxy is killed and the directory is removed when this object or the process goes away.
class ProxySocket {
 public:
  virtual ~ProxySocket() = default;
  // Where the proxy must listen.
  virtual const std::string& path() const = 0;
  // Call it once, when the proxy listens or has failed. Returns the path to connect to.
  virtual std::string Adopt() = 0;
};
Result<std::unique_ptr<ProxySocket>> NewProxySocket();

// As OpenBuiltInClient. kUnsupported also if the build has no such client.
Result<std::unique_ptr<Transport>> ConnectWithoutKubectl(const kube::KubeconfigChoice& kubeconfig);

}  // namespace ndp::kubectl::platform
