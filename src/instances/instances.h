// Which other plugins and instances of ndp run on the node, by their sockets in the kubelet's
// directory. One thread only.
//
// This is a snapshot: the same question always gets the same answer, and each update makes a new
// one. Making it costs nothing. The first question lists the directory, and no socket is tried
// twice. So ask only if the answer matters, and an ordinary update touches no socket.
#pragma once

#include <filesystem>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"

namespace ndp::instances {

class Instances {
 public:
  explicit Instances(std::filesystem::path directory) : directory_(std::move(directory)) {}

  // Whether NVIDIA's plugin or another ndp runs, of any release, even if it offers nothing yet.
  // Also true if the directory cannot be read.
  bool AnotherGpuPluginRuns() const;
  // Whether one of them has a socket for this resource.
  bool AnotherServes(std::string_view resource) const;
  // For any resource.
  bool AnotherServes() const { return AnotherListens(Kind::kGpuPlugin); }
  // Whether a device plugin of any other kind runs.
  bool ForeignPluginRuns() const;
  // Whether an instance of ndp runs, which may be this process. An error if we cannot tell.
  Result<bool> NdpRuns() const;

 private:
  enum class Kind { kControl, kGpuPlugin, kForeign };
  enum class Listener { kNone, kThisProcess, kAnother };
  struct Socket {
    std::string name;  // relative to the directory
    Kind kind = Kind::kForeign;
    std::optional<Listener> listener = {};  // not set until it is tried
  };

  std::vector<Socket>& Sockets() const;
  Listener ListenerOf(Socket& socket) const;
  bool AnotherListens(Kind kind) const;

  std::filesystem::path directory_;
  mutable std::optional<std::vector<Socket>> sockets_;
  mutable std::optional<Error> unreadable_;
};

}  // namespace ndp::instances
