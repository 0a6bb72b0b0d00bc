#include "kube/api_connection.h"

#include <event2/buffer.h>
#include <event2/bufferevent.h>
#include <event2/bufferevent_ssl.h>
#include <fmt/format.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <system_error>
#include <vector>

#include "base/duration.h"
#include "base/text.h"
#include "doc/json.h"
#include "kube/api_tls.h"
#include "os/host_fs.h"

namespace ndp::kube {
namespace {

constexpr std::size_t kLongestFiltered = std::size_t{1} << 30;
constexpr int kLongestHeaders = 64 << 10;
constexpr int kLongestSilence = 4000;  // seconds; the server ends a watch after an hour
constexpr Duration kAddressLimit = std::chrono::seconds(2);  // if the host has another one

struct ApiMethod {
  evhttp_cmd_type type;
  const char* content_type;
};

ApiMethod MethodOf(const ApiRequest& request) {
  switch (request.method) {
    case ApiRequest::Method::kCreate:
      return {EVHTTP_REQ_POST, "application/json"};
    case ApiRequest::Method::kUpdate:
      return {EVHTTP_REQ_PUT, "application/json"};
    case ApiRequest::Method::kPatch:
      return {EVHTTP_REQ_PATCH, "application/strategic-merge-patch+json"};
    case ApiRequest::Method::kDelete:
      return {EVHTTP_REQ_DELETE, "application/json"};
    case ApiRequest::Method::kGet:
      break;
  }
  return {EVHTTP_REQ_GET, "application/json"};
}

std::string PathOf(const ApiRequest& request) {
  return request.path.substr(0, request.path.find('?'));
}

// The server refuses to show an object as a list, and a list as an object. /api/v1/nodes is a list,
// and so is /apis/apps/v1/namespaces/default/deployments, but not /api/v1/nodes/n1/status. A write
// returns one object.
bool IsList(const ApiRequest& request) {
  if (request.method != ApiRequest::Method::kGet) return false;
  const std::string path = PathOf(request);
  const auto after_version = std::ranges::count(path, '/') - (path.starts_with("/apis/") ? 3 : 2);
  return after_version == 1 || (after_version == 3 && path.contains("/namespaces/"));
}

// The last token stays while its file is missing or empty: it may be being replaced.
Result<std::string> ReadToken(ApiServer& server) {
  const std::string file = server.access.token_file.string();
  if (file.empty()) return server.token;
  const auto text = os::HostFs().Read(file).Context("token");
  if (text.ok() && !Trim(*text).empty()) server.token = Trim(*text);
  if (!server.token.empty()) return server.token;
  return text.ok() ? Error(Code::kUnavailable, fmt::format("token: {} is empty", file))
                   : text.error();
}

// As numbers, because evhttp uses only the first address of a name. Waits for the name server: the
// program has nothing to do without the API server.
Result<std::vector<std::string>> ResolveHost(const ApiServer& server) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  const char* host = server.access.host.c_str();
  if (const int failed = getaddrinfo(host, nullptr, &hints, &found); failed != 0) {
    return Error(Code::kUnavailable,
                 fmt::format("cannot find the address of the API server \"{}\": {}", host,
                             gai_strerror(failed)));
  }
  std::vector<std::string> addresses;
  for (const addrinfo* at = found; at != nullptr; at = at->ai_next) {
    char text[NI_MAXHOST] = "";
    getnameinfo(at->ai_addr, at->ai_addrlen, text, sizeof text, nullptr, 0, NI_NUMERICHOST);
    addresses.emplace_back(text);
  }
  freeaddrinfo(found);
  return addresses;
}

// Small requests go out at once. The kernel notices when the server has vanished, while this
// process sleeps.
void SetSocketOptions(int fd) {
  const auto set = [fd](int level, int option, int value) {
    setsockopt(fd, level, option, &value, sizeof value);
  };
  set(IPPROTO_TCP, TCP_NODELAY, 1);
  set(SOL_SOCKET, SO_KEEPALIVE, 1);
  set(IPPROTO_TCP, TCP_KEEPIDLE, 60);
  set(IPPROTO_TCP, TCP_KEEPINTVL, 15);
  set(IPPROTO_TCP, TCP_USER_TIMEOUT, 90'000);
}

std::string Take(evbuffer* buffer) {
  std::string text(evbuffer_get_length(buffer), '\0');
  evbuffer_remove(buffer, text.data(), text.size());
  return text;
}

bool IsConnected(evhttp_connection* connection) {
  sockaddr_storage peer{};
  socklen_t size = sizeof peer;
  return getpeername(bufferevent_getfd(evhttp_connection_get_bufferevent(connection)),
                     reinterpret_cast<sockaddr*>(&peer), &size) == 0;
}

}  // namespace

void ApiConnection::Send(ApiRequest request, Done done, Part part) {
  request_ = std::move(request);
  done_ = std::move(done);
  part_ = std::move(part);
  failed_addresses_ = 0;
  limit_ = server_->loop.After(server_->limits.answer, [this] {
    Close();
    ++server_->failures;
    Finish({.error = fmt::format("{} does not answer within {}", server_->access.address(),
                                 FormatDuration(server_->limits.answer))});
  });
  Try();
}

void ApiConnection::Try() {
  if (!limit_) return;  // the time has run out since this was posted
  if (const Status started = Start(); !started.ok()) Finish({.error = started.error().message()});
}

Status ApiConnection::Connect() {
  const ApiAccess& access = server_->access;
  NDP_TRY(const std::vector<std::string> addresses, ResolveHost(*server_));
  addresses_ = addresses.size();
  const std::string& host = addresses[server_->failures % addresses_];
  if (failed_addresses_ + 1 < addresses_) {
    connect_limit_ = server_->loop.After(kAddressLimit, [this] {
      if (IsConnected(connection_)) return;
      Close();
      TryNextAddress();
    });
  }
  auto* base = static_cast<event_base*>(server_->loop.native());
  bufferevent* stream = nullptr;  // evhttp makes one without TLS
  if (access.tls) {
    NDP_TRY(ssl_st* const tls, NewTls(access));
    stream = bufferevent_openssl_socket_new(base, -1, tls, BUFFEREVENT_SSL_CONNECTING,
                                            BEV_OPT_CLOSE_ON_FREE);
    NDP_CHECK(stream != nullptr);
  }
  connection_ =
      evhttp_connection_base_bufferevent_new(base, nullptr, stream, host.c_str(), access.port);
  NDP_CHECK(connection_ != nullptr);
  evhttp_connection_set_timeout(connection_, kLongestSilence);
  evhttp_connection_set_max_headers_size(connection_, kLongestHeaders);
  // Not called if the connection was never open.
  evhttp_connection_set_closecb(
      connection_,
      [](evhttp_connection*, void* self) { static_cast<ApiConnection*>(self)->closed_ = true; },
      this);
  return {};
}

Status ApiConnection::Start() {
  const ApiAccess& access = server_->access;
  if (closed_) Close();
  if (connection_ == nullptr) NDP_TRY(Connect());
  NDP_TRY(token_, ReadToken(*server_));
  reader_.reset();
  received_ = 0;
  failure_ = EVREQ_HTTP_EOF;
  const std::size_t longest = request_.from_node          ? AnswerReader::kLongestOfNode
                              : request_.fields.is_null() ? AnswerReader::kLongest
                                                          : kLongestFiltered;
  evhttp_connection_set_max_body_size(connection_,
                                      static_cast<ssize_t>(part_ ? kLongestPart : longest));

  evhttp_request* http = evhttp_request_new(
      [](evhttp_request* answer, void* self) { static_cast<ApiConnection*>(self)->OnDone(answer); },
      this);
  NDP_CHECK(http != nullptr);
  evhttp_request_set_error_cb(http, [](evhttp_request_error failure, void* self) {
    static_cast<ApiConnection*>(self)->errno_ = errno;
    static_cast<ApiConnection*>(self)->failure_ = failure;
  });
  evhttp_request_set_header_cb(http, [](evhttp_request* answer, void* self) {
    return static_cast<ApiConnection*>(self)->OnHeaders(answer);
  });
  evhttp_request_set_chunked_cb(http, [](evhttp_request* answer, void* self) {
    static_cast<ApiConnection*>(self)->OnPart(answer);
  });

  evkeyvalq* headers = evhttp_request_get_output_headers(http);
  const auto header = [headers](const char* name, const std::string& value) {
    evhttp_add_header(headers, name, value.c_str());
  };
  header("Host", access.address());
  header("User-Agent", "ndp-kube");
  header("Accept", !request_.metadata_only ? "application/json"
                   : IsList(request_) && !part_
                       ? "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
                       : "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
  if (!token_.empty()) header("Authorization", "Bearer " + token_);
  if (!request_.as_user.empty()) header("Impersonate-User", request_.as_user);
  if (server_->limits.compressed) header("Accept-Encoding", "gzip");
  const auto [method, content_type] = MethodOf(request_);
  if (!request_.body.is_null()) {
    const std::string body = doc::ToJson(request_.body);
    header("Content-Type", content_type);
    header("Content-Length", fmt::to_string(body.size()));  // evhttp adds it only to some methods
    evbuffer_add(evhttp_request_get_output_buffer(http), body.data(), body.size());
  }
  const std::string path = access.path_prefix + request_.path;
  if (evhttp_make_request(connection_, http, method, path.c_str()) != 0) {
    return Error(Code::kInternal, "cannot connect to " + access.address());
  }
  SetSocketOptions(bufferevent_getfd(evhttp_connection_get_bufferevent(connection_)));
  return {};
}

int ApiConnection::OnHeaders(evhttp_request* answer) {
  connect_limit_.Cancel();
  if (const int status = evhttp_request_get_response_code(answer); !part_ || status != HTTP_OK) {
    const auto text = [](const char* value) { return value != nullptr ? value : ""; };
    const evkeyvalq* headers = evhttp_request_get_input_headers(answer);
    reader_.emplace(
        request_,
        AnswerHead{.status = status,
                   .reason = text(evhttp_request_get_response_code_line(answer)),
                   .content_encoding = text(evhttp_find_header(headers, "Content-Encoding")),
                   .retry_after = text(evhttp_find_header(headers, "Retry-After"))});
    return 0;
  }
  reader_.reset();
  limit_.Cancel();
  Post([](ApiConnection& self) { self.part_({}); });
  return 0;
}

void ApiConnection::OnPart(evhttp_request* answer) {
  std::string part = Take(evhttp_request_get_input_buffer(answer));
  if (reader_) return reader_->Add(part);
  // evhttp limits the sum of all parts.
  received_ += part.size();
  evhttp_connection_set_max_body_size(connection_, static_cast<ssize_t>(received_ + kLongestPart));
  Post([part = std::move(part)](ApiConnection& self) { self.part_(part); });
}

void ApiConnection::OnDone(evhttp_request* answer) {
  const int status = answer != nullptr ? evhttp_request_get_response_code(answer) : 0;
  if (status == 0) {
    if (answer != nullptr) errno_ = ECONNREFUSED;  // evhttp reports this by an empty answer
    return OnFailed();
  }
  if (!reader_) return Finish({.status = status});
  if (status == 401) {
    // The token may have been replaced at this moment.
    const auto token = ReadToken(*server_);
    if (token.ok() && *token != token_) return Post([](ApiConnection& self) { self.Try(); });
  }
  ApiResponse response = reader_->Finish(server_->access);
  if (response.retry_after && !request_.from_node)
    server_->busy_until = server_->clock.Now() + *response.retry_after;
  Finish(std::move(response));
}

void ApiConnection::OnFailed() {
  ApiResponse response =
      TlsProblem(evhttp_connection_get_bufferevent(connection_), server_->access);
  if (request_.from_node && failure_ == EVREQ_HTTP_DATA_TOO_LONG) {
    response = AnswerReader::TooLongOfNode();
  } else if (response.error.empty()) {
    if (!closed_ && failed_addresses_ + 1 < addresses_) return TryNextAddress();
    response.error = WhyFailed();
    // A load balancer without a server closes the connection while TLS begins.
    response.cut_off = closed_ ? failure_ == EVREQ_HTTP_EOF || failure_ == EVREQ_HTTP_BUFFER_ERROR
                               : errno_ == ECONNRESET;
  }
  closed_ = true;
  Finish(std::move(response));
}

void ApiConnection::TryNextAddress() {
  connect_limit_.Cancel();
  ++failed_addresses_;
  ++server_->failures;
  closed_ = true;
  Post([](ApiConnection& self) { self.Try(); });
}

std::string ApiConnection::WhyFailed() {
  const ApiAccess& access = server_->access;
  if (!closed_) {  // it was never open
    ++server_->failures;
    return fmt::format("cannot connect to {}: {}", access.address(),
                       std::generic_category().message(errno_));
  }
  switch (failure_) {
    case EVREQ_HTTP_INVALID_HEADER:
      return access.address() + " does not speak HTTP";
    case EVREQ_HTTP_DATA_TOO_LONG:
      return access.address() + " sent an answer that is too long or damaged";
    default:
      return access.address() + " closed the connection before the end of its answer";
  }
}

void ApiConnection::Finish(ApiResponse response) {
  limit_.Cancel();
  connect_limit_.Cancel();
  reader_.reset();
  auto shared = std::make_shared<ApiResponse>(std::move(response));
  Post([shared](ApiConnection& self) {
    // It may send the next request.
    Done done = std::exchange(self.done_, nullptr);
    done(std::move(*shared));
  });
}

void ApiConnection::Close() {
  if (connection_ != nullptr) evhttp_connection_free(std::exchange(connection_, nullptr));
  closed_ = false;
}

void ApiConnection::Post(std::function<void(ApiConnection&)> task) {
  server_->loop.Post([weak = weak_from_this(), task = std::move(task)] {
    if (const auto self = weak.lock()) task(*self);
  });
}

}  // namespace ndp::kube
