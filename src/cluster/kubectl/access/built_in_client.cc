#include "kubectl/access/built_in_client.h"

#include <algorithm>
#include <list>
#include <utility>

#include "config/load.h"
#include "kube/api_client.h"
#include "os/event_loop.h"

namespace ndp::kubectl {
namespace {

class BuiltInClient final : public Transport {
 public:
  BuiltInClient(std::unique_ptr<os::EventLoop> loop, kube::KubeconfigChoice kubeconfig,
                kube::ApiAccess access)
      : loop_(std::move(loop)), kubeconfig_(std::move(kubeconfig)), access_(std::move(access)) {}

  void Send(kube::ApiRequest request, RequestLimits limits, Done done) override {
    const auto connection = IdleConnection(limits);
    connection->busy = true;
    auto on_answer = [this, connection, done = std::move(done)](kube::ApiResponse answer) {
      connection->busy = false;
      done(std::move(answer));
      // Until then, further requests reuse the connections, which saves their TLS handshakes.
      if (std::ranges::none_of(connections_, &Connection::busy)) connections_.clear();
    };
    connection->client->Send(std::move(request), std::move(on_answer));
  }

  void RunOnce(Duration longest) override {
    const os::EventLoop::Handle wake = loop_->After(longest, [] {});
    loop_->RunOnce();
  }

  const kube::ApiAccess& access() const override { return access_; }

  bool LogInAgain() override {
    if (!access_.login_command) return false;
    auto renewed = kube::AccessOfKubeconfig(kubeconfig_);
    if (!renewed.ok() || renewed->address() != access_.address()) return false;
    access_ = *std::move(renewed);
    ++logins_;
    return true;
  }

 private:
  struct Connection {
    std::unique_ptr<kube::ApiClient> client;
    RequestLimits limits;
    int logins = 0;  // when the client was created
    bool busy = false;
  };

  std::list<Connection>::iterator IdleConnection(RequestLimits limits) {
    const auto idle = std::ranges::find_if(connections_, [&](const Connection& each) {
      return !each.busy && each.limits == limits && each.logins == logins_;
    });
    if (idle != connections_.end()) return idle;
    const kube::ApiClient::Limits of_client{.per_second = 0,
                                            .answer = limits.answer,
                                            .compressed = true,
                                            .retries = limits.retries,
                                            .idle = std::chrono::seconds(10)};
    connections_.push_front(
        {.client = std::make_unique<kube::ApiClient>(*loop_, clock_, access_, of_client),
         .limits = limits,
         .logins = logins_});
    return connections_.begin();
  }

  const std::unique_ptr<os::EventLoop> loop_;
  const kube::KubeconfigChoice kubeconfig_;
  SystemClock clock_;
  kube::ApiAccess access_;
  int logins_ = 0;
  std::list<Connection> connections_;
};

}  // namespace

Result<std::unique_ptr<Transport>> OpenBuiltInClient(const kube::KubeconfigChoice& kubeconfig) {
  NDP_TRY(kube::ApiAccess access, kubeconfig.files.empty() ? kube::AccessOfPod(config::ProcessEnv)
                                                           : kube::AccessOfKubeconfig(kubeconfig));
  NDP_TRY(auto loop, os::EventLoop::Create());
  return std::unique_ptr<Transport>(
      std::make_unique<BuiltInClient>(std::move(loop), kubeconfig, std::move(access)));
}

}  // namespace ndp::kubectl
