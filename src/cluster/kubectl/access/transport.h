// Carries requests to the API server: `kubectl proxy`, or the built-in client. Main thread only.
#pragma once

#include <functional>

#include "base/clock.h"
#include "kube/api_access.h"
#include "kube/api_message.h"

namespace ndp::kubectl {

struct RequestLimits {
  Duration answer = {};  // for each attempt
  int retries = 10;
  bool operator==(const RequestLimits&) const = default;
};

class Transport {
 public:
  using Done = std::function<void(kube::ApiResponse)>;
  virtual ~Transport() = default;

  // Requests run concurrently. As in client-go, a request is retried if the server asks for that,
  // and a GET also if its connection breaks. RunOnce calls `done` once, which may call Send.
  virtual void Send(kube::ApiRequest request, RequestLimits limits, Done done) = 0;
  // Waits at most `longest` for events, and handles them.
  virtual void RunOnce(Duration longest) = 0;

  // The server and the default namespace.
  virtual const kube::ApiAccess& access() const = 0;
  // After a 401. Returns whether later requests have new credentials.
  virtual bool LogInAgain() = 0;
};

}  // namespace ndp::kubectl
