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
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "doc/value.h"
#include "kube/api_access.h"
#include "os/event_loop.h"

namespace ndp::kube {

struct ApiServer;

struct ApiRequest {
  enum class Method { kGet, kCreate, kUpdate, kPatch, kDelete };
  // kPatch is a strategic merge patch, which the server supports only for its own types.
  Method method = Method::kGet;
  std::string path;            // with the query: "/api/v1/nodes?limit=5"
  doc::Value body = {};        // null: none
  bool metadata_only = false;  // ask only for the metadata of the object, or of all in the list
  doc::Value fields = {};      // of the answer that are needed, see doc::JsonFilter; null: all
  // For a list with `fields`. The tree of a whole page is many times as large as its text.
  bool items_as_text = false;
  std::string as_user = {};  // whom the request impersonates; empty: nobody
};

struct ApiResponse {
  int status = 0;        // of HTTP; 0: no answer
  doc::Value body = {};  // the object, or the server's Status
  // For people; empty if the request succeeded. Names the server or the object: "cannot connect to
  // 10.96.0.1:443: No route to host", "404 Not Found: nodes "n1" not found".
  std::string error = {};
  std::optional<Duration> retry_after = {};  // the server is busy for so long
  bool cut_off = false;                 // the connection was open, and ended before the answer did
  std::vector<std::string> items = {};  // with `items_as_text`; in `body` they are empty maps
  bool ok() const { return error.empty(); }
};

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
