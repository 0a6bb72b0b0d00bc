// Requests to the API server, one at a time and with a limited rate. Loop thread only.
//
//   ApiClient api(loop, clock, access, {});
//   api.Send({.path = "/api/v1/nodes/n1"}, [](ApiResponse node) {
//     if (!node.ok()) return log::Warning("node not read", {{"error", node.error}});
//     …
//   });
//
// As in client-go, a request is sent again if the server asks for that, and a GET also if its
// connection breaks. After other failures the caller decides (Backoff). The connection is closed
// when there is nothing more to send, or `idle` later.
#pragma once

#include <functional>
#include <memory>

#include "base/clock.h"
#include "kube/api_access.h"
#include "kube/api_message.h"
#include "os/event_loop.h"

namespace ndp::kube {

struct ApiServer;

// A delay that doubles with each failure, from one second to `longest`, and is random by a half, so
// that thousands of nodes do not come back at the same moment.
class Backoff {
 public:
  explicit Backoff(Duration longest = std::chrono::minutes(1)) : longest_(longest) {}
  Duration Next();
  void Reset() { failures_ = 0; }

 private:
  const Duration longest_;
  int failures_ = 0;
};

class ApiClient {
 public:
  struct Limits {
    double per_second = 5;  // 0: any number
    int burst = 10;
    Duration answer = std::chrono::seconds(30);  // for each try of a request
    Duration retry = std::chrono::minutes(1);    // the longest delay before it connects again
    bool compressed = false;                     // large answers, for slow networks
    int retries = 10;
    Duration idle = {};  // how long an unused connection stays open
  };
  using Done = std::move_only_function<void(ApiResponse)>;
  // Sends one request instead of a connection of our own. It stops when the result is destroyed.
  using Carrier = std::function<std::shared_ptr<void>(const ApiRequest&, Done)>;

  ApiClient(os::EventLoop& loop, const Clock& clock, ApiAccess access, Limits limits,
            Carrier carrier = nullptr);
  // A client of the same server whose requests do not wait for those of `other`.
  ApiClient(const ApiClient& other, Limits limits);
  ~ApiClient();  // drops what was not answered yet
  ApiClient(const ApiClient&) = delete;
  ApiClient& operator=(const ApiClient&) = delete;

  // `done` is called once, on the loop, never before Send returns.
  void Send(ApiRequest request, Done done);

 private:
  friend class ApiWatch;
  struct State;
  std::shared_ptr<ApiServer> server_;
  std::shared_ptr<State> state_;
};

}  // namespace ndp::kube
