// Changes of objects of the API server, tried again until they succeed. Loop thread only.
#pragma once

#include <functional>
#include <optional>
#include <string>

#include "doc/value.h"
#include "kube/api_client.h"
#include "os/event_loop.h"

namespace ndp::kube {

// Whether the same request will fail again until a person acts, for example grants a right.
bool IsRefused(const ApiResponse& answer);

// Reads the object at `path` (`now`; null if there is none) and sends the request that `change`
// returns. If it returns none, `done` gets the status 304: not modified.
using Change = std::function<std::optional<ApiRequest>(const doc::Value& now)>;
void ReadAndChange(ApiClient& api, const std::string& path, Change change, ApiClient::Done done);

class ApiTask {
 public:
  // Sends what the newest state needs, and calls `done` once with the answer that decides.
  using Work = std::function<void(ApiClient::Done done)>;
  // `trouble`: the log message if it fails, such as "labels are not published".
  ApiTask(os::EventLoop& loop, std::string trouble, Work work);

  // Call this when the state has changed. Calls while the work is running, or waits after an error,
  // count as one.
  void Start();
  // Ends the wait after an error, because its cause may be gone.
  void RetryNow();

 private:
  void Run();
  void OnDone(const ApiResponse& answer);

  os::EventLoop& loop_;
  const std::string trouble_;
  const Work work_;
  bool running_ = false;
  bool again_ = false;
  int logged_ = -1;    // the status of the error that was logged last; -1: none since it worked
  int conflicts_ = 0;  // since it worked
  Backoff soon_;
  Backoff rarely_{std::chrono::hours(1)};
  os::EventLoop::Handle retry_;
};

}  // namespace ndp::kube
