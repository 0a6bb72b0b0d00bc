#include "observe/history_client.h"

#include <netdb.h>
#include <poll.h>
#include <sys/socket.h>

#include <array>
#include <cerrno>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "config/load.h"
#include "doc/json.h"
#include "os/unique_fd.h"
#include "os/unix_socket.h"

namespace ndp::observe {
namespace {

constexpr int kAnswerLimitMs = 30'000;
constexpr std::size_t kLongestAnswer = 8 << 20;

Result<os::UniqueFd> ConnectToStatusPort(const config::ListenAddress& address) {
  if (address.off()) return Error(Code::kNotFound, "LISTEN_ADDRESS is not set");
  if (!address.unix_path.empty()) return os::ConnectUnix(address.unix_path);
  const std::string host = address.host.empty() ? "127.0.0.1" : address.host;
  const std::string port = std::to_string(address.port);
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  const int failed = getaddrinfo(host.c_str(), port.c_str(), &hints, &found);
  if (failed != 0) return Error(Code::kNotFound, host + ": " + gai_strerror(failed));
  const std::unique_ptr<addrinfo, decltype(&freeaddrinfo)> owner(found, &freeaddrinfo);
  os::UniqueFd fd(socket(found->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0));
  if (fd && connect(fd.get(), found->ai_addr, found->ai_addrlen) == 0) return fd;
  return ErrnoError(errno, "connect to port " + port);
}

Result<doc::Value> GetStatusJson(int fd) {
  constexpr std::string_view kRequest = "GET /status.json HTTP/1.0\r\n\r\n";
  if (send(fd, kRequest.data(), kRequest.size(), MSG_NOSIGNAL) < 0)
    return ErrnoError(errno, "send");
  std::string answer;
  std::array<char, 16 << 10> buffer{};
  while (answer.size() < kLongestAnswer) {
    pollfd readable{.fd = fd, .events = POLLIN, .revents = 0};
    if (poll(&readable, 1, kAnswerLimitMs) <= 0) {
      return Error(Code::kDeadlineExceeded, "the status port does not answer");
    }
    const ssize_t got = recv(fd, buffer.data(), buffer.size(), 0);
    if (got <= 0) break;
    answer.append(buffer.data(), static_cast<std::size_t>(got));
  }
  answer.erase(0, answer.find("\r\n\r\n"));
  return doc::ParseJson(answer).Context("/status.json");
}

}  // namespace

Result<report::ObserverHistory> ReadLocalHistory() {
  NDP_TRY(const config::Loaded loaded, config::Load({.file_only = true}));
  NDP_TRY(const os::UniqueFd fd, ConnectToStatusPort(loaded.settings.web.listen_address));
  NDP_TRY(const doc::Value json, GetStatusJson(fd.get()));
  auto history = report::HistoryIn(json);
  if (!history) return Error(Code::kNotFound, "the status port does not belong to an observer");
  return *std::move(history);
}

}  // namespace ndp::observe
