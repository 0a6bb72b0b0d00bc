#include "kubectl/access/posix.h"

#include <fcntl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdlib>
#include <filesystem>

#include "base/path.h"
#include "base/text.h"
#include "config/load.h"

namespace ndp::kubectl {

Result<Pipe> NewPipe() {
  int ends[2];
  if (pipe(ends) != 0) return ErrnoError(errno, "create a pipe");
  for (const int end : ends) fcntl(end, F_SETFD, FD_CLOEXEC);
  return Pipe{.reader = os::UniqueFd(ends[0]), .writer = os::UniqueFd(ends[1])};
}

bool IsPipeOrDescriptor(const std::string& path) {
  std::error_code ignored;
  const std::string clean = CleanPath(path);
  return std::filesystem::is_fifo(path, ignored) || clean == "/dev/stdin" ||
         clean.starts_with("/dev/fd/") || WildcardMatch("/proc/*/fd/*", clean);
}

Result<std::string> NewPrivateSocketPath() {
  const std::string name = "/socket";
  for (const std::string& parent :
       std::array<std::string, 3>{config::ProcessEnv("TMPDIR").value_or(""), "/tmp", "/dev/shm"}) {
    std::string directory = parent + "/kubectl-ndp.XXXXXX";
    const bool fits = directory.size() + name.size() < sizeof(sockaddr_un::sun_path);
    if (!parent.empty() && fits && mkdtemp(directory.data()) != nullptr) return directory + name;
  }
  return Error(Code::kUnavailable, "cannot create a directory for kubectl's socket; set TMPDIR");
}

bool RemoveDirectoryOf(const std::string& socket_path) {
  return rmdir(socket_path.substr(0, socket_path.rfind('/')).c_str()) == 0;
}

Result<os::UniqueFd> ConnectToSocket(const std::string& path) {
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  path.copy(address.sun_path, sizeof address.sun_path - 1);
  os::UniqueFd fd(socket(AF_UNIX, SOCK_STREAM, 0));
  if (!fd || fcntl(fd.get(), F_SETFD, FD_CLOEXEC) != 0 ||
      fcntl(fd.get(), F_SETFL, O_NONBLOCK) != 0 ||
      connect(fd.get(), reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) {
    return ErrnoError(errno, "connect to " + path);
  }
  return fd;
}

void WaitForEvents(std::span<pollfd> descriptors, Duration longest) {
  const auto wait =
      std::chrono::ceil<std::chrono::milliseconds>(std::max(longest, Duration::zero()));
  poll(descriptors.data(), static_cast<nfds_t>(descriptors.size()), static_cast<int>(wait.count()));
}

}  // namespace ndp::kubectl
