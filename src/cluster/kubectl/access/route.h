// The way to the API server: through kubectl, or without kubectl by our own client.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "kube/api_access.h"
#include "kube/api_message.h"
#include "kubectl/access/flags.h"
#include "kubectl/access/progress.h"
#include "kubectl/access/transport.h"

namespace ndp::kubectl {

struct RouteChoice {
  std::string kubeconfig, context;  // may be empty
  KubectlFlags flags;
  bool patches = false;  // otherwise kubectl passes on only requests that read
};

class ApiRoute {
 public:
  explicit ApiRoute(Progress& progress) : progress_(progress) {}
  // Must succeed before the other calls.
  Status Open(const RouteChoice& choice);

  bool through_kubectl() const { return through_kubectl_; }
  bool compressed() const { return flags_.AllowCompression(); }

  // These four are described in Transport.
  const kube::ApiAccess& access() const { return transport_->access(); }
  void Send(kube::ApiRequest request, RequestLimits limits, Transport::Done done) {
    transport_->Send(std::move(request), limits, std::move(done));
  }
  void RunOnce(Duration longest = Duration::max());
  bool LogInAgain();

  // RunOnce calls it after each wait, several times a second. May be null.
  void set_after_wait(std::function<void()> callback) { after_wait_ = std::move(callback); }
  // Replaces this process by kubectl, for the same cluster and user. Returns only if that fails.
  Error ExecKubectl(std::vector<std::string> args);

 private:
  // kNotFound: there is neither kubectl nor oc.
  Status StartProxy(bool patches);
  Status ConnectDirectly(const std::vector<std::string>& files, const std::string& context);

  Progress& progress_;
  KubectlFlags flags_;
  std::string program_ = "kubectl";
  bool through_kubectl_ = false;
  std::unique_ptr<Transport> transport_;
  std::function<void()> after_wait_;
};

}  // namespace ndp::kubectl
