// `kubectl proxy` as a child that carries our requests. So kubectl deals with kubeconfigs, logins,
// HTTP proxies and TLS. Loop thread only.
#pragma once

#include <memory>
#include <string>

#include "base/result.h"
#include "kube/api_access.h"
#include "kube/api_client.h"
#include "kubectl/access/flags.h"
#include "kubectl/access/progress.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::kubectl {

class KubectlProcess;

class KubectlProxy {
 public:
  // Runs the loop until kubectl listens. kNotFound: there is no kubectl in PATH.
  static Result<std::unique_ptr<KubectlProxy>> Start(os::EventLoop& loop, Progress& progress,
                                                     const KubectlFlags& flags, bool patches);
  explicit KubectlProxy(os::EventLoop& loop);
  ~KubectlProxy();

  // The server and the namespace that kubectl uses, without credentials.
  const kube::ApiAccess& access() const { return access_; }
  bool compressed() const { return compressed_; }
  // A kube::ApiClient::Carrier, only for GET, and with `patches` for PATCH.
  std::shared_ptr<void> Send(const kube::ApiRequest& request, Duration limit,
                             kube::ApiClient::Done done);

 private:
  class Exchange;
  Status Listen(Progress& progress, const KubectlFlags& flags, bool patches);
  Result<os::UniqueFd> Connect() const;

  os::EventLoop& loop_;
  kube::ApiAccess access_;
  bool compressed_ = true;
  std::unique_ptr<KubectlProcess> process_;
  os::UniqueFd socket_file_;  // it has no name any more
};

}  // namespace ndp::kubectl
