#include "deviceplugin/peers.h"

#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "os/file.h"
#include "os/unix_socket.h"

namespace ndp::deviceplugin {
namespace {

// Until the next probe, if a peer closes our connections.
constexpr int kMaxConnections = 3;

}  // namespace

Peers::Peers(os::EventLoop& loop, std::filesystem::path directory, Duration probe,
             std::function<void(WallTime)> ended)
    : loop_(loop), directory_(std::move(directory)), probe_(probe), ended_(std::move(ended)) {}

bool Peers::AnyNewerThan(const std::string& socket) const {
  const auto identity = os::Identify(directory_ / socket);
  const WallTime made(Duration(identity.ok() ? identity->modified_ns : 0));
  return std::ranges::any_of(
      peers_, [made](const auto& peer) { return peer.second.alive && peer.second.made > made; });
}

bool Peers::Appeared(const std::string& socket) {
  const auto identity = os::Identify(directory_ / socket);
  if (!identity.ok()) return false;
  peers_.erase(socket);
  Peer& peer = peers_[socket];
  peer.made = WallTime(Duration(identity->modified_ns));
  // If it does not accept connections yet, it may be about to listen. The next probe will show
  // that.
  Connect(socket, peer);
  ArmProbe();
  return true;
}

void Peers::Vanished(const std::string& socket) {
  const auto peer = peers_.extract(socket);
  ArmProbe();
  if (!peer.empty() && peer.mapped().alive) ended_(peer.mapped().made);
}

void Peers::Probe() {
  std::optional<WallTime> newest;  // of those that have ended
  for (auto& [socket, peer] : peers_) {
    peer.connections = 0;
    if (!peer.alive || Connect(socket, peer)) continue;
    peer.alive = false;
    if (!newest || peer.made > *newest) newest = peer.made;
  }
  ArmProbe();
  if (newest) ended_(*newest);
}

void Peers::ArmProbe() {
  const bool any =
      std::ranges::any_of(peers_, [](const auto& entry) { return entry.second.alive; });
  if (!any) {
    probe_timer_.Cancel();
  } else if (!probe_timer_) {
    probe_timer_ = loop_.Every(probe_, [this] { Probe(); });
  }
}

bool Peers::Connect(const std::string& socket, Peer& peer) {
  if (peer.fd) return true;
  auto connection = os::ConnectUnix(directory_ / socket);
  if (!connection.ok()) return os::SomebodyListens(connection);
  if (peer.connections++ >= kMaxConnections) return true;
  peer.fd = *std::move(connection);
  peer.watch = loop_.Watch(peer.fd.get(), os::EventLoop::Ready::kRead,
                           [this, socket] { OnReadable(socket); });
  return true;
}

void Peers::OnReadable(const std::string& socket) {
  Peer& peer = peers_.at(socket);
  char greeting[1024];  // a gRPC server sends first
  const ssize_t got = recv(peer.fd.get(), greeting, sizeof greeting, MSG_DONTWAIT);
  if (got > 0 || (got < 0 && (errno == EAGAIN || errno == EINTR))) return;
  const std::string name = socket;  // NOLINT: Cancel destroys `socket`
  peer.watch.Cancel();
  peer.fd.Reset();
  // Perhaps it has not ended, and only closed the connection.
  if (Connect(name, peer)) return;
  peer.alive = false;
  ArmProbe();
  ended_(peer.made);
}

}  // namespace ndp::deviceplugin
