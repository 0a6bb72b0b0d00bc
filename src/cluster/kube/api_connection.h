// A connection to the API server, for one request after the other. Loop thread only.
#pragma once

#include <event2/http.h>

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "kube/api_access.h"
#include "kube/api_answer.h"
#include "kube/api_client.h"

namespace ndp::kube {

// What all connections to a server share.
struct ApiServer {
  os::EventLoop& loop;
  const Clock& clock;
  const ApiAccess access;
  const ApiClient::Limits limits;
  MonoTime busy_until = {};          // the server has asked to send nothing before
  std::size_t failures = 0;          // to connect. The next try uses the next address of the host
  std::string token = access.token;  // the last one that could be read
};

// evhttp must not be freed in its own callbacks. So these only collect the answer, and `done` is
// called in the next turn of the loop. The caller can destroy the connection at any time.
class ApiConnection : public std::enable_shared_from_this<ApiConnection> {
 public:
  using Done = ApiClient::Done;
  // For an answer without an end: gets an empty text when the answer begins, and then its parts.
  // Only if the status is 200.
  using Part = std::function<void(std::string_view)>;
  static constexpr std::size_t kLongestPart = std::size_t{4} << 20;

  explicit ApiConnection(std::shared_ptr<ApiServer> server) : server_(std::move(server)) {}
  ~ApiConnection() { Close(); }
  ApiConnection(const ApiConnection&) = delete;
  ApiConnection& operator=(const ApiConnection&) = delete;

  // Connects if necessary. `done` must have been called before the next request.
  void Send(ApiRequest request, Done done, Part part = nullptr);

 private:
  void Try();
  Status Connect();
  Status Start();
  int OnHeaders(evhttp_request* answer);
  void OnPart(evhttp_request* answer);
  void OnDone(evhttp_request* answer);
  void OnFailed();
  void TryNextAddress();
  std::string WhyFailed();
  void Finish(ApiResponse response);
  void Close();
  // In the next turn of the loop, if this still exists.
  void Post(std::function<void(ApiConnection&)> task);

  const std::shared_ptr<ApiServer> server_;
  evhttp_connection* connection_ = nullptr;
  bool closed_ = false;  // by the server or after a failure; cannot be used again
  os::EventLoop::Handle limit_, connect_limit_;
  std::size_t addresses_ = 0;  // of the host
  // Of the request that is being sent.
  ApiRequest request_;
  Done done_;
  Part part_;
  std::string token_;
  std::size_t failed_addresses_ = 0;
  std::optional<AnswerReader> reader_;  // if the answer is not for part_
  std::size_t received_ = 0;            // by part_
  evhttp_request_error failure_ = EVREQ_HTTP_EOF;
  int errno_ = 0;
};

}  // namespace ndp::kube
