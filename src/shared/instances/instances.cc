#include "instances/instances.h"

#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>

#include "instances/kubelet_roots.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "os/unix_socket.h"

namespace ndp::instances {
namespace {

// Of two sockets, exactly one is the newer one, also within one tick of the clock.
bool IsNewer(const std::filesystem::path& socket, std::string_view other_name) {
  const auto rank = [](const std::filesystem::path& path) {
    return std::pair(os::Identify(path).value_or({}).modified_ns, path);
  };
  return rank(socket) > rank(socket.parent_path() / other_name);
}

}  // namespace

std::filesystem::path ServiceLock(const std::filesystem::path& plugins) {
  return plugins / kServiceDirectory / "lock";
}

bool ServiceRuns(const std::filesystem::path& plugins) {
  return os::IsLocked(ServiceLock(plugins));
}

// NVIDIA's plugin after 0.20.2 names its sockets as we do. Ours have the mode 0600 before they get
// their name, in every release. Others keep the mode from bind(), with which the owner may execute.
bool IsOfAnotherGpuPlugin(const std::filesystem::path& socket) {
  const std::string name = socket.filename();
  if (!IsRegistrationSocket(name)) return IsGpuPluginSocket(name);
  struct stat file{};
  return stat(socket.c_str(), &file) == 0 && (file.st_mode & S_IXUSR) != 0;
}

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
    sockets.push_back({directory_ / kControlDirectory / name, Kind::kControl});
  }
  for (const std::string& name : list(directory_)) {
    // Our files begin with a dot, and so does a socket of ours before it gets its name.
    if (name == "kubelet.sock" || name.starts_with('.')) continue;
    sockets.push_back(
        {directory_ / name, IsGpuPluginSocket(name) ? Kind::kGpuPlugin : Kind::kForeign});
  }
  return sockets;
}

std::vector<Instances::Socket>& Instances::DraSockets() const {
  if (dra_sockets_) return *dra_sockets_;
  std::vector<Socket>& sockets = dra_sockets_.emplace();
  const std::filesystem::path registry = RegistryOf(directory_);
  for (const std::string& name : os::HostFs(registry).List("/").value_or({})) {
    const Kind kind = KindOfDraSocket(name);
    if (kind != Kind::kForeign) sockets.push_back({registry / name, kind});
  }
  return sockets;
}

Instances::Listener Instances::ListenerOf(Socket& socket) {
  if (socket.listener) return *socket.listener;
  const auto connection = os::ConnectUnix(socket.path);
  // Two pods are both process 1, but the kernel gives the ID as this process would see it.
  ucred peer{};
  socklen_t size = sizeof peer;
  const bool ours = connection.ok() &&
                    getsockopt(connection->get(), SOL_SOCKET, SO_PEERCRED, &peer, &size) == 0 &&
                    peer.pid == getpid();
  if (ours) return socket.listener.emplace(Listener::kThisProcess);
  if (os::SomebodyListens(connection)) return socket.listener.emplace(Listener::kAnother);
  const bool refused = connection.error().code() == Code::kUnavailable;
  return socket.listener.emplace(refused ? Listener::kDead : Listener::kNone);
}

bool Instances::AnotherListens(std::vector<Socket>& sockets, Kind kind) {
  return std::ranges::any_of(sockets, [&](Socket& socket) {
    return socket.kind == kind && ListenerOf(socket) == Listener::kAnother;
  });
}

// Each instance of ndp has a control socket, so those for DRA need not be tried.
bool Instances::IsAlone() const {
  return !AnotherGpuPluginRuns() && !AnotherListens(DraSockets(), Kind::kOtherDraDriver);
}

bool Instances::AnotherGpuPluginRuns() const {
  return AnotherListens(Sockets(), Kind::kControl) || AnotherListens(Sockets(), Kind::kGpuPlugin) ||
         unreadable_.has_value();
}

bool Instances::AnotherServes(std::string_view resource) const {
  return std::ranges::any_of(Sockets(), [&](Socket& socket) {
    return ServesResource(socket.path.filename().native(), resource) &&
           ListenerOf(socket) == Listener::kAnother;
  });
}

std::string Instances::OtherProgramFor(std::string_view resource) const {
  for (Socket& socket : Sockets()) {
    std::string name = socket.path.filename();
    const bool is_gkes = resource == "nvidia.com/gpu" && name.starts_with("nvidiaGPU");
    const bool is_nvidias = name == FixedSocketName(resource) ||
                            (ServesResource(name, resource) && IsOfAnotherGpuPlugin(socket.path));
    if ((is_gkes || is_nvidias) && ListenerOf(socket) == Listener::kAnother) {
      return name;
    }
  }
  return "";
}

bool Instances::ForeignPluginRuns() const { return AnotherListens(Sockets(), Kind::kForeign); }

Result<bool> Instances::NdpRuns() const {
  const bool runs = std::ranges::any_of(Sockets(), [](Socket& socket) {
    return socket.kind == Kind::kControl && (ListenerOf(socket) == Listener::kThisProcess ||
                                             ListenerOf(socket) == Listener::kAnother);
  });
  if (!runs && unreadable_) return *unreadable_;
  return runs;
}

DraPlugins Instances::OtherDraPlugins(std::string_view own) const {
  DraPlugins found;
  for (Socket& socket : DraSockets()) {
    if (socket.path.filename() == own) continue;
    const bool listens = ListenerOf(socket) == Listener::kAnother;
    if (socket.kind == Kind::kOtherDraDriver) {
      if (listens) found.other_driver = socket.path.filename();
      continue;
    }
    found.ndp |= listens;
    if (listens && socket.kind == Kind::kDraShown) {
      found.ndp_shown = true;
      found.ndp_newer |= KindOfDraSocket(own) != Kind::kDraShown || IsNewer(socket.path, own);
    }
    if (ListenerOf(socket) == Listener::kDead) found.dead.push_back(socket.path);
  }
  return found;
}

}  // namespace ndp::instances
