#include "instances/instances.h"

#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>

#include "instances/socket_name.h"
#include "os/host_fs.h"
#include "os/unix_socket.h"

namespace ndp::instances {

std::vector<Instances::Socket>& Instances::Sockets() const {
  if (sockets_) return *sockets_;
  std::vector<Socket>& sockets = sockets_.emplace();
  const auto list = [this](const std::filesystem::path& directory) {
    auto names = os::HostFs(directory).List("/");
    if (!names.ok() && names.error().code() != Code::kNotFound) {
      unreadable_ =
          names.error().code() == Code::kPermissionDenied
              ? ErrnoError(EACCES, directory.string() + ": run it as the user of the plugin (root)")
              : names.error();
    }
    return names.value_or({});
  };
  for (const std::string& name : list(directory_ / kControlDirectory)) {
    if (!name.ends_with(".sock")) continue;
    sockets.push_back({std::string(kControlDirectory) + "/" + name, Kind::kControl});
  }
  for (const std::string& name : list(directory_)) {
    // Our files begin with a dot, and so does a socket of ours before it gets its name.
    if (name == "kubelet.sock" || name.starts_with('.')) continue;
    sockets.push_back({name, IsGpuPluginSocket(name) ? Kind::kGpuPlugin : Kind::kForeign});
  }
  return sockets;
}

Instances::Listener Instances::ListenerOf(Socket& socket) const {
  if (socket.listener) return *socket.listener;
  const auto connection = os::ConnectUnix(directory_ / socket.name);
  // Two pods are both process 1, but the kernel gives the ID as this process would see it.
  ucred peer{};
  socklen_t size = sizeof peer;
  const bool ours = connection.ok() &&
                    getsockopt(connection->get(), SOL_SOCKET, SO_PEERCRED, &peer, &size) == 0 &&
                    peer.pid == getpid();
  return socket.listener.emplace(ours                              ? Listener::kThisProcess
                                 : os::SomebodyListens(connection) ? Listener::kAnother
                                                                   : Listener::kNone);
}

bool Instances::AnotherListens(Kind kind) const {
  return std::ranges::any_of(Sockets(), [&](Socket& socket) {
    return socket.kind == kind && ListenerOf(socket) == Listener::kAnother;
  });
}

bool Instances::AnotherGpuPluginRuns() const {
  return AnotherListens(Kind::kControl) || AnotherListens(Kind::kGpuPlugin) ||
         unreadable_.has_value();
}

bool Instances::AnotherServes(std::string_view resource) const {
  return std::ranges::any_of(Sockets(), [&](Socket& socket) {
    return ServesResource(socket.name, resource) && ListenerOf(socket) == Listener::kAnother;
  });
}

bool Instances::ForeignPluginRuns() const { return AnotherListens(Kind::kForeign); }

Result<bool> Instances::NdpRuns() const {
  const bool runs = std::ranges::any_of(Sockets(), [this](Socket& socket) {
    return socket.kind == Kind::kControl && ListenerOf(socket) != Listener::kNone;
  });
  if (!runs && unreadable_) return *unreadable_;
  return runs;
}

}  // namespace ndp::instances
