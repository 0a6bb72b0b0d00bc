// Other instances that serve the same resource, found by their sockets in the kubelet's directory.
//
// Kubelet 1.37 keeps the last list of an instance that has ended, and older ones send requests only
// to the newest registration. So the instance that is left must know at once when a peer ends. A
// peer that stops removes its socket. One that is killed does not, so we keep a connection to each
// peer: it breaks when the process ends. Loop thread only.
#pragma once

#include <filesystem>
#include <functional>
#include <map>
#include <optional>
#include <string>

#include "base/clock.h"
#include "os/event_loop.h"
#include "os/unique_fd.h"

namespace ndp::deviceplugin {

class Peers {
 public:
  // `ended`: a peer has ended, and its socket had been made at that time. `probe`: interval between
  // checks, for peers that close our connection.
  Peers(os::EventLoop& loop, std::filesystem::path directory, Duration probe,
        std::function<void(WallTime made)> ended);
  Peers(const Peers&) = delete;
  Peers& operator=(const Peers&) = delete;

  bool Knows(const std::string& socket) const { return peers_.contains(socket); }
  bool AnyNewerThan(const std::string& socket) const;  // of those that have not ended
  // Also if it replaces an older socket. False if it is gone already.
  bool Appeared(const std::string& socket);
  void Vanished(const std::string& socket);
  // Checks all peers that have not ended.
  void Probe();

 private:
  struct Peer {
    WallTime made;
    bool alive = true;
    int connections = 0;  // since the last Probe
    os::UniqueFd fd;
    os::EventLoop::Handle watch;  // ends before the descriptor does
  };
  // Whether it accepts connections. Keeps one.
  bool Connect(const std::string& socket, Peer& peer);
  void OnReadable(const std::string& socket);
  void ArmProbe();

  os::EventLoop& loop_;
  const std::filesystem::path directory_;
  const Duration probe_;
  const std::function<void(WallTime)> ended_;
  std::map<std::string, Peer> peers_;
  os::EventLoop::Handle probe_timer_;
};

}  // namespace ndp::deviceplugin
