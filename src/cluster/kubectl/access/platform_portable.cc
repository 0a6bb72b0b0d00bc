// For macOS. It also works on Linux, where it is tested.
#include <fmt/format.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <utility>

#include "kubectl/access/platform.h"
#include "kubectl/access/posix.h"
#include "os/unique_fd.h"

namespace ndp::kubectl::platform {
namespace {

// If `kubectl` is a script, the process that listens is not the plugin's child but the script's.
void KillListener(const std::string& path) {
#ifdef __APPLE__
  struct {
    pid_t pid;
  } listener{};
  constexpr int kLevel = SOL_LOCAL, kOption = LOCAL_PEERPID;
#else
  ucred listener{};
  constexpr int kLevel = SOL_SOCKET, kOption = SO_PEERCRED;
#endif
  const auto connection = ConnectToSocket(path);
  socklen_t size = sizeof listener;
  if (connection.ok() && getsockopt(connection->get(), kLevel, kOption, &listener, &size) == 0 &&
      listener.pid > 0 && listener.pid != getpid()) {
    kill(listener.pid, SIGKILL);
  }
}

// The watcher process. It cleans up when the plugin's end of the pipe closes, even after SIGKILL.
[[noreturn]] void WatchPlugin(Pipe& plugin, const std::string& path) {
  // Signals for the plugin's process group or name must not terminate the watcher.
  setsid();
  for (const int each : {SIGHUP, SIGINT, SIGTERM}) std::signal(each, SIG_IGN);
  plugin.writer.Reset();
  for (const int fd : {STDIN_FILENO, STDOUT_FILENO, STDERR_FILENO}) {
    if (fd != plugin.reader.get()) close(fd);
  }
  char byte = 0;
  while (read(plugin.reader.get(), &byte, 1) < 0 && errno == EINTR) continue;
  // Without the directory, a proxy that is still starting fails to listen, and exits.
  if (!RemoveDirectoryOf(path)) {
    KillListener(path);
    unlink(path.c_str());
    RemoveDirectoryOf(path);
  }
  _exit(0);
}

class WatchedSocket final : public ProxySocket {
 public:
  WatchedSocket(std::string path, pid_t watcher, os::UniqueFd alive)
      : path_(std::move(path)), watcher_(watcher), alive_(std::move(alive)) {}

  ~WatchedSocket() override {
    alive_.Reset();
    waitpid(watcher_, nullptr, 0);
  }

  const std::string& path() const override { return path_; }
  std::string Adopt() override { return path_; }

 private:
  const std::string path_;
  const pid_t watcher_;
  os::UniqueFd alive_;
};

}  // namespace

Result<std::string> Rereadable(const std::string& kubeconfig) {
  if (!IsPipeOrDescriptor(kubeconfig)) return kubeconfig;
  return Error(Code::kUnsupported,
               fmt::format("the kubeconfig {} is a pipe or a file descriptor, which this build "
                           "cannot read; expected the path of a regular file",
                           kubeconfig));
}

// The watcher kills the proxy instead.
void ExitWithParent() {}

Result<std::unique_ptr<ProxySocket>> NewProxySocket() {
  NDP_TRY(Pipe alive, NewPipe());
  NDP_TRY(std::string path, NewPrivateSocketPath());
  const pid_t watcher = fork();
  if (watcher == 0) WatchPlugin(alive, path);
  if (watcher < 0) {
    const int error = errno;
    RemoveDirectoryOf(path);
    return ErrnoError(error, "start kubectl");
  }
  return std::unique_ptr<ProxySocket>(
      std::make_unique<WatchedSocket>(std::move(path), watcher, std::move(alive.writer)));
}

Result<std::unique_ptr<Transport>> ConnectWithoutKubectl(
    const kube::KubeconfigChoice& /*kubeconfig*/) {
  return Error(Code::kUnsupported,
               "this build needs kubectl or oc in PATH, or either program in KUBECTL_PATH");
}

}  // namespace ndp::kubectl::platform
