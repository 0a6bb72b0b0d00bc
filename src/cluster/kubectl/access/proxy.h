// `kubectl proxy` as a child that carries our requests. So kubectl deals with kubeconfigs, logins,
// HTTP proxies and TLS.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "base/result.h"
#include "kube/api_access.h"
#include "kubectl/access/flags.h"
#include "kubectl/access/platform.h"
#include "kubectl/access/process.h"
#include "kubectl/access/progress.h"
#include "kubectl/access/transport.h"

namespace ndp::kubectl {

class KubectlProxy final : public Transport {
 public:
  // Waits until `program` listens. It accepts only GET, and with `patches` also PATCH. kNotFound:
  // there is no such program.
  static Result<std::unique_ptr<KubectlProxy>> Start(const std::string& program, Progress& progress,
                                                     const KubectlFlags& flags, bool patches);
  KubectlProxy(const std::string& program, Progress& progress);
  ~KubectlProxy() override;

  void Send(kube::ApiRequest request, RequestLimits limits, Done done) override;
  void RunOnce(Duration longest) override;
  // Without credentials.
  const kube::ApiAccess& access() const override { return access_; }
  // kubectl has run the login command when it saw the 401.
  bool LogInAgain() override { return access_.login_command; }

 private:
  class Exchange;
  Status Listen(const KubectlFlags& flags, bool patches);

  SystemClock clock_;
  kube::ApiAccess access_;
  bool compressed_ = true;
  KubectlProcess process_;
  std::unique_ptr<platform::ProxySocket> socket_;
  std::string socket_path_;
  std::vector<std::unique_ptr<Exchange>> exchanges_;
};

}  // namespace ndp::kubectl
