#include "kubectl/access/proxy.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <optional>

#include "base/duration.h"
#include "base/one_line.h"
#include "base/text.h"
#include "config/load.h"
#include "doc/json.h"
#include "kube/api_answer.h"
#include "kube/object.h"
#include "kubectl/access/process.h"
#include "os/unix_socket.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kSocketName = "/socket";

std::vector<std::string> WithFlags(std::vector<std::string> command, const KubectlFlags& flags) {
  command.insert(command.end(), flags.given.begin(), flags.given.end());
  return command;
}

// `view` is the merged kubeconfig. The proxy itself does not tell the namespace, and leaves out the
// path in the server's address, which Rancher needs.
kube::ApiAccess TargetOf(const doc::Value& view, const KubectlFlags& flags) {
  const auto flag_or = [&flags](const std::string& name, const std::string& otherwise) {
    const std::string value = flags.ValueOf("--" + name);
    return value.empty() ? otherwise : value;
  };
  const auto chosen = [&](const std::string& kind, const std::string& name) {
    return kube::ItemWith(view.At(kind + "s"), "name", flag_or(kind, name)).At(kind);
  };
  const doc::Value context = chosen("context", view.TextAt("current-context"));
  const std::string server =
      flag_or("server", chosen("cluster", context.TextAt("cluster")).TextAt("server"));
  kube::ApiAccess access;
  if (!kube::ParseServer(server.contains("://") ? server : "https://" + server, access).ok()) {
    // What kubectl uses without a kubeconfig.
    access = kube::AccessOfPod(config::ProcessEnv).value_or({.host = "localhost", .port = 8080});
  }
  if (!context.TextAt("namespace").empty()) access.name_space = context.TextAt("namespace");
  access.login_command = chosen("user", context.TextAt("user")).At("exec").is_map();
  return access;
}

Result<std::string> MakePrivateDirectory() {
  for (const std::string& parent :
       std::array<std::string, 3>{config::ProcessEnv("TMPDIR").value_or(""), "/tmp", "/dev/shm"}) {
    std::string path = parent + "/kubectl-ndp.XXXXXX";
    const bool fits = path.size() + kSocketName.size() < sizeof(sockaddr_un::sun_path);
    if (!parent.empty() && fits && mkdtemp(path.data()) != nullptr) return path;
  }
  return Error(Code::kUnavailable, "cannot create a directory for kubectl's socket; set TMPDIR");
}

// "HTTP/1.0 404 Not Found", and the headers.
kube::AnswerHead ParseHead(std::string_view text) {
  kube::AnswerHead head;
  for (const std::string_view line : Split(text, '\n')) {
    const std::string name = ToLower(line.substr(0, line.find(':')));
    const std::string_view value = Trim(line.substr(line.find(' ') + 1));
    if (line.starts_with("HTTP/")) {
      head.status = static_cast<int>(ParseUnsigned(value.substr(0, 3)).value_or(0));
      head.reason = value.substr(value.find(' ') + 1);
    }
    if (name == "content-encoding") head.content_encoding = value;
    if (name == "retry-after") head.retry_after = value;
  }
  return head;
}

// The proxy does not try again itself, and tells Go's errors only as text.
bool IsBrokenConnection(std::string_view error) {
  return std::ranges::any_of(
      std::array{"EOF", "connection reset", "connection lost", "GOAWAY", "broken connection",
                 "closed network connection", "closed idle connection"},
      [error](const char* words) { return error.contains(words); });
}

}  // namespace

// One request in HTTP/1.0, whose answer is a head and then the plain body until the connection
// ends. libevent 2.1 has no HTTP client for unix sockets.
class KubectlProxy::Exchange {
 public:
  Exchange(KubectlProxy& proxy, kube::ApiRequest request, Duration limit,
           kube::ApiClient::Done done)
      : proxy_(proxy), request_(std::move(request)), done_(std::move(done)) {
    const Status sent = Start().Context("kubectl proxy has ended");
    const std::string error = sent.ok()
                                  ? fmt::format("{} does not answer within {}",
                                                proxy.access_.address(), FormatDuration(limit))
                                  : sent.error().message();
    limit_ = proxy.loop_.After(sent.ok() ? limit : Duration::zero(),
                               [this, error] { Finish({.error = error}); });
  }

 private:
  Status Start() {
    NDP_TRY(connection_, proxy_.Connect());
    const bool is_patch = request_.method == kube::ApiRequest::Method::kPatch;
    const std::string body = is_patch ? doc::ToJson(request_.body) : "";
    std::string headers = proxy_.compressed_ ? "Accept-Encoding: gzip\r\n" : "";
    if (is_patch) {
      headers += fmt::format(
          "Content-Type: application/strategic-merge-patch+json\r\nContent-Length: {}\r\n",
          body.size());
    }
    const std::string text = fmt::format(
        "{} {}{} HTTP/1.0\r\nHost: {}\r\nUser-Agent: ndp-kube\r\nAccept: "
        "application/json\r\n{}\r\n{}",
        is_patch ? "PATCH" : "GET", proxy_.access_.path_prefix, request_.path,
        proxy_.access_.address(), headers, body);
    if (send(connection_.get(), text.data(), text.size(), MSG_NOSIGNAL) != std::ssize(text)) {
      return ErrnoError(errno, "send");
    }
    watch_ = proxy_.loop_.Watch(connection_.get(), os::EventLoop::Ready::kRead, [this] { Read(); });
    return {};
  }

  void Read() {
    std::array<char, std::size_t{64} << 10> buffer;
    const ssize_t size = read(connection_.get(), buffer.data(), buffer.size());
    if (size < 0 && (errno == EAGAIN || errno == EINTR)) return;
    if (size <= 0) return Finish(Response());
    const std::string_view part(buffer.data(), static_cast<std::size_t>(size));
    if (reader_) return reader_->Add(part);
    const std::string_view text = head_ += part;
    if (const std::size_t end = text.find("\r\n\r\n"); end != std::string_view::npos) {
      reader_.emplace(request_, ParseHead(text.substr(0, end))).Add(text.substr(end + 4));
    }
  }

  kube::ApiResponse Response() {
    const std::string server = proxy_.access_.address();
    if (!reader_) return {.error = server + " closed the connection", .cut_off = true};
    kube::ApiResponse response = reader_->Finish(proxy_.access_);
    // The proxy's own errors are a 500 with plain text, or in old versions a 502 and a line of log.
    const bool own = response.body.is_null() && !response.retry_after &&
                     response.status == (reader_->text().empty() ? 502 : 500);
    if (!own) return response;
    const std::string error =
        reader_->text().empty() ? proxy_.process_->LastLogLine() : reader_->text();
    if (error.empty()) return response;
    return {.error = OneLine(fmt::format("kubectl cannot reach {}: {}", server, Trim(error))),
            .cut_off = IsBrokenConnection(error)};
  }

  // May destroy this.
  void Finish(kube::ApiResponse response) {
    watch_.Cancel();
    limit_.Cancel();
    connection_ = {};
    reader_.reset();
    std::exchange(done_, nullptr)(std::move(response));
  }

  KubectlProxy& proxy_;
  const kube::ApiRequest request_;
  kube::ApiClient::Done done_;
  std::string head_;
  std::optional<kube::AnswerReader> reader_;
  os::UniqueFd connection_;
  os::EventLoop::Handle watch_, limit_;
};

KubectlProxy::KubectlProxy(os::EventLoop& loop) : loop_(loop) {}

// If `kubectl` is a script, the process that listens is not our child but the script's.
KubectlProxy::~KubectlProxy() {
  const auto connection = Connect();
  ucred listener{};
  socklen_t size = sizeof listener;
  if (connection.ok() &&
      getsockopt(connection->get(), SOL_SOCKET, SO_PEERCRED, &listener, &size) == 0 &&
      listener.pid > 0 && listener.pid != getpid()) {
    kill(listener.pid, SIGKILL);
  }
}

Result<std::unique_ptr<KubectlProxy>> KubectlProxy::Start(os::EventLoop& loop, Progress& progress,
                                                          const KubectlFlags& flags, bool patches) {
  NDP_TRY(
      const std::string text,
      KubectlProcess(loop, progress).Output(WithFlags({"config", "view", "-o", "json"}, flags)));
  NDP_TRY(const doc::Value view, doc::ParseJson(text).Context("kubectl config view"));
  auto proxy = std::make_unique<KubectlProxy>(loop);
  proxy->access_ = TargetOf(view, flags);
  proxy->compressed_ = flags.ValueOf("--disable-compression") != "true";
  NDP_TRY(proxy->Listen(progress, flags, patches));
  return proxy;
}

// The socket has the user's rights. It is removed as soon as we hold it, so other programs do not
// find it, and nothing is left however this one ends.
Status KubectlProxy::Listen(Progress& progress, const KubectlFlags& flags, bool patches) {
  NDP_TRY(const std::string directory, MakePrivateDirectory());
  const std::string path = directory + std::string(kSocketName);
  // The proxy keeps little, so collecting garbage early is cheap. It only copies bytes, and each
  // further processor would cost memory. Login commands inherit this: a Go program gets slower.
  setenv("GOGC", "10", 0);
  setenv("GOMAXPROCS", "1", 0);
  process_ = std::make_unique<KubectlProcess>(loop_, progress);
  const Status started = process_->StartUntil(
      WithFlags(
          {"proxy", "--unix-socket=" + path, "--accept-hosts=.*",
           patches ? "--reject-methods=POST,PUT,DELETE" : "--reject-methods=POST,PUT,PATCH,DELETE"},
          flags),
      " on " + path, !flags.ValueOf("--v").empty());
  socket_file_ = os::UniqueFd(open(path.c_str(), O_PATH | O_CLOEXEC));
  unlink(path.c_str());
  rmdir(directory.c_str());
  NDP_TRY(started);
  if (Connect().ok()) return {};
  return Error(Code::kUnavailable, "kubectl proxy does not listen on " + path);
}

Result<os::UniqueFd> KubectlProxy::Connect() const {
  return os::ConnectUnix(fmt::format("/proc/self/fd/{}", socket_file_.get()));
}

std::shared_ptr<void> KubectlProxy::Send(const kube::ApiRequest& request, Duration limit,
                                         kube::ApiClient::Done done) {
  return std::make_shared<Exchange>(*this, request, limit, std::move(done));
}

}  // namespace ndp::kubectl
