#include "cdi/persistence_daemon.h"

#include <arpa/inet.h>
#include <poll.h>
#include <sys/socket.h>

#include <array>
#include <charconv>
#include <cstdint>
#include <cstring>
#include <optional>
#include <string_view>
#include <utility>

#include "base/text.h"
#include "nvml/driver_root.h"
#include "os/unix_socket.h"

namespace ndp::cdi {
namespace {

constexpr int kDaemonPatienceMs = 200;
constexpr std::size_t kMostReplyBytes = 64 << 10;

// The daemon speaks ONC RPC (RFC 5531). A message is a record of 32-bit words.
constexpr std::uint32_t kLastFragment = 1U << 31;
constexpr std::uint32_t kRpcVersion = 2;
constexpr std::uint32_t kDaemonProgram = 35006;
constexpr std::uint32_t kDaemonVersion = 1;
constexpr std::uint32_t kGetPersistenceMode = 2;

std::uint32_t HexField(std::string_view text) {
  std::uint32_t number = 0;
  std::from_chars(text.data(), text.data() + text.size(), number, 16);
  return number;
}

// `address` is normalized: "0000:1b:00.0".
std::string QuestionFor(std::uint32_t id, std::string_view address) {
  const std::vector<std::string_view> parts = Split(address, ':');
  // A call without credentials, and then the domain, bus, slot and function.
  std::array<std::uint32_t, 15> words = {
      0, id, 0, kRpcVersion, kDaemonProgram, kDaemonVersion, kGetPersistenceMode};
  for (std::size_t i = 0; i < 3; ++i) words[11 + i] = HexField(parts[i]);
  words[0] = kLastFragment | (sizeof words - sizeof words[0]);
  for (std::uint32_t& word : words) word = htonl(word);
  return {reinterpret_cast<const char*>(words.data()), sizeof words};
}

// Whether each complete reply in `bytes` says that the mode is on.
std::vector<bool> ModesIn(std::string_view bytes) {
  // After its ID: a reply, accepted, no verifier, success; the daemon's own success, and "enabled".
  constexpr std::array<std::uint32_t, 7> kIsOn = {1, 0, 0, 0, 0, 0, 1};
  const auto word = [&bytes](std::size_t number) {
    std::uint32_t value = 0;
    std::memcpy(&value, bytes.data() + 4 * number, sizeof value);
    return ntohl(value);
  };
  std::vector<bool> modes;
  while (bytes.size() >= 4) {
    const std::size_t size = 4 + std::size_t{word(0) & ~kLastFragment};
    if (bytes.size() < size) break;
    bool is_on = size == 4 * (2 + kIsOn.size());
    for (std::size_t i = 0; is_on && i < kIsOn.size(); ++i) is_on = word(2 + i) == kIsOn[i];
    modes.push_back(is_on);
    bytes.remove_prefix(size);
  }
  return modes;
}

Result<os::UniqueFd> ConnectToDaemon(const std::vector<os::HostFs>& roots) {
  for (const os::HostFs& root : roots) {
    for (const char* socket :
         {"/var/run/nvidia-persistenced/socket", "/run/nvidia-persistenced/socket"}) {
      const auto path = nvml::DriverRoot(root).Locate(socket);
      if (!path) continue;
      if (auto connection = os::ConnectUnix(*path); os::SomebodyListens(connection)) {
        return connection;
      }
    }
  }
  return Error(Code::kNotFound, "nvidia-persistenced does not run");
}

}  // namespace

std::set<std::string> PersistenceDaemon::Ask(const std::vector<os::HostFs>& roots,
                                             const os::HostFs& host) {
  was_asked_ = true;
  if (connection_) ReadAnswers(0);
  if (connection_) return held_;
  auto connection = ConnectToDaemon(roots);
  if (!connection.ok()) {
    if (connection.error().code() == Code::kNotFound) held_.clear();
    return held_;
  }
  connection_ = *std::move(connection);
  SendQuestions(host);
  ReadAnswers(kDaemonPatienceMs);
  return held_;
}

void PersistenceDaemon::SendQuestions(const os::HostFs& host) {
  asked_.clear();
  received_.clear();
  std::string questions;
  for (const std::string& name : host.List("/proc/driver/nvidia/gpus").value_or({})) {
    const std::optional<std::string> address = NormalizePciBusId(name);
    if (!address) continue;
    asked_.push_back(*address);
    questions += QuestionFor(static_cast<std::uint32_t>(asked_.size()), *address);
  }
  // They fit into the socket's buffer. If the daemon has ended, reading shows that.
  send(connection_.get(), questions.data(), questions.size(), MSG_NOSIGNAL | MSG_DONTWAIT);
}

void PersistenceDaemon::ReadAnswers(int patience_ms) {
  while (ModesIn(received_).size() < asked_.size()) {
    pollfd ready{.fd = connection_.get(), .events = POLLIN, .revents = 0};
    if (poll(&ready, 1, patience_ms) <= 0) return;
    std::array<char, 4096> buffer{};
    const ssize_t size = recv(connection_.get(), buffer.data(), buffer.size(), MSG_DONTWAIT);
    if (size <= 0 || received_.size() > kMostReplyBytes) break;
    received_.append(buffer.data(), static_cast<std::size_t>(size));
  }
  connection_.Reset();
  held_.clear();
  const std::vector<bool> modes = ModesIn(received_);
  for (std::size_t i = 0; i < modes.size() && i < asked_.size(); ++i) {
    if (modes[i]) held_.insert(asked_[i]);
  }
}

}  // namespace ndp::cdi
