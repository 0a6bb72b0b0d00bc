// The way to the API server: through kubectl, or without kubectl by our own client.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "kube/api_access.h"
#include "kube/api_client.h"
#include "kubectl/access/flags.h"
#include "kubectl/access/progress.h"
#include "kubectl/access/proxy.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::kubectl {

struct RouteChoice {
  std::string kubeconfig, context;  // may be empty
  KubectlFlags flags;
  bool patches = false;  // otherwise kubectl passes on only requests that read
};

class ApiRoute {
 public:
  ApiRoute(os::EventLoop& loop, Progress& progress) : loop_(loop), progress_(progress) {}
  Status Open(RouteChoice choice);

  const kube::ApiAccess& access() const { return proxy_ ? proxy_->access() : access_; }
  bool through_kubectl() const { return proxy_ != nullptr; }
  bool compressed() const { return proxy_ == nullptr || proxy_->compressed(); }
  std::unique_ptr<kube::ApiClient> NewClient(Duration limit, int retries);
  // After a 401. Returns whether a new client has new credentials.
  bool LogInAgain();
  // Replaces this process by kubectl, for the same cluster and user. Returns only if that fails.
  Error ExecKubectl(std::vector<std::string> args);

 private:
  std::string Rereadable(const std::string& file);

  os::EventLoop& loop_;
  Progress& progress_;
  SystemClock clock_;
  std::vector<os::UniqueFd> copies_;
  KubectlFlags flags_;
  kube::KubeconfigChoice kubeconfig_;
  kube::ApiAccess access_;
  std::unique_ptr<KubectlProxy> proxy_;
};

}  // namespace ndp::kubectl
