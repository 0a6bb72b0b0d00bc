// Which other plugins and instances of ndp run on the node, by their sockets in the kubelet's
// directories. One thread only.
//
// This is a snapshot: the same question always gets the same answer, and each update makes a new
// one. Making it costs nothing. A directory is listed when a question needs it, and no socket is
// tried twice. So ask only if the answer matters, and an ordinary update touches no socket.
#pragma once

#include <filesystem>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"
#include "instances/socket_name.h"

namespace ndp::instances {

// Beside the kubelet's socket. A directory, because older kubelets delete all files there.
inline constexpr char kServiceDirectory[] = ".ndp-service-v1";
// The file that `ndp service` keeps locked. `plugins` is the kubelet's directory.
std::filesystem::path ServiceLock(const std::filesystem::path& plugins);
// Whether `ndp service` runs, which may be this process.
bool ServiceRuns(const std::filesystem::path& plugins);

// The other plugins for gpu.nvidia.com in plugins_registry.
struct DraPlugins {
  bool ndp = false;                         // another instance
  bool ndp_shown = false;                   // one whose socket is not hidden
  bool ndp_newer = false;                   // one that was shown after us
  std::string other_driver;                 // the socket of another program
  std::vector<std::filesystem::path> dead;  // sockets of instances that were killed
};

// Whether another program than ndp has made this socket for GPUs. It does not connect.
bool IsOfAnotherGpuPlugin(const std::filesystem::path& socket);

class Instances {
 public:
  explicit Instances(std::filesystem::path directory) : directory_(std::move(directory)) {}

  // Whether no other program can hand out the GPUs, through either API. Only then is one changed.
  bool IsAlone() const;
  // Whether NVIDIA's device plugin or another ndp runs, of any release, even if it offers nothing
  // yet. Also true if the directory cannot be read.
  bool AnotherGpuPluginRuns() const;
  // Whether one of them has a socket for this resource.
  bool AnotherServes(std::string_view resource) const;
  // For any resource.
  bool AnotherServes() const { return AnotherListens(Sockets(), Kind::kGpuPlugin); }
  // The socket at which NVIDIA's plugin or that of GKE serves it; empty if there is none.
  std::string OtherProgramFor(std::string_view resource) const;
  // Whether a device plugin of any other kind runs.
  bool ForeignPluginRuns() const;
  // Whether an instance of ndp runs, which may be this process. An error if we cannot tell.
  Result<bool> NdpRuns() const;
  // `own`: the name of our socket there, so that it is not tried.
  DraPlugins OtherDraPlugins(std::string_view own) const;

 private:
  using Kind = SocketKind;
  // kDead: the file is there, and refuses connections.
  enum class Listener { kNone, kDead, kThisProcess, kAnother };
  struct Socket {
    std::filesystem::path path;
    Kind kind = Kind::kForeign;
    std::optional<Listener> listener = {};  // not set until it is tried
  };

  std::vector<Socket>& Sockets() const;
  std::vector<Socket>& DraSockets() const;
  static Listener ListenerOf(Socket& socket);
  static bool AnotherListens(std::vector<Socket>& sockets, Kind kind);

  std::filesystem::path directory_;
  mutable std::optional<std::vector<Socket>> sockets_, dra_sockets_;
  mutable std::optional<Error> unreadable_;
};

}  // namespace ndp::instances
