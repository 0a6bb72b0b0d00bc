#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <utility>

#include "kubectl/access/built_in_client.h"
#include "kubectl/access/platform.h"
#include "kubectl/access/posix.h"
#include "os/unique_fd.h"

namespace ndp::kubectl::platform {
namespace {

std::string PathOfDescriptor(int fd) { return fmt::format("/proc/self/fd/{}", fd); }

// The socket loses its name as soon as we hold it, so other programs cannot find it.
class UnlinkedSocket final : public ProxySocket {
 public:
  explicit UnlinkedSocket(std::string path) : path_(std::move(path)) {}

  // If `kubectl` is a script, the process that listens is not our child but the script's.
  ~UnlinkedSocket() override {
    const auto connection = ConnectToSocket(PathOfDescriptor(file_.get()));
    ucred listener{};
    socklen_t size = sizeof listener;
    if (connection.ok() &&
        getsockopt(connection->get(), SOL_SOCKET, SO_PEERCRED, &listener, &size) == 0 &&
        listener.pid > 0 && listener.pid != getpid()) {
      kill(listener.pid, SIGKILL);
    }
  }

  const std::string& path() const override { return path_; }

  std::string Adopt() override {
    file_.Reset(open(path_.c_str(), O_PATH | O_CLOEXEC));
    unlink(path_.c_str());
    RemoveDirectoryOf(path_);
    return PathOfDescriptor(file_.get());
  }

 private:
  const std::string path_;
  os::UniqueFd file_;
};

}  // namespace

Result<std::string> Rereadable(const std::string& kubeconfig) {
  std::error_code ignored;
  if (!std::filesystem::is_fifo(kubeconfig, ignored)) return kubeconfig;
  // It is never closed, because each kubectl inherits it.
  const int copy = memfd_create("kubeconfig", 0);
  if (copy < 0) return ErrnoError(errno, "copy the kubeconfig into memory");
  std::ofstream(PathOfDescriptor(copy)) << std::ifstream(kubeconfig).rdbuf();
  return PathOfDescriptor(copy);
}

void ExitWithParent() { prctl(PR_SET_PDEATHSIG, SIGKILL); }

Result<std::unique_ptr<ProxySocket>> NewProxySocket() {
  NDP_TRY(std::string path, NewPrivateSocketPath());
  return std::unique_ptr<ProxySocket>(std::make_unique<UnlinkedSocket>(std::move(path)));
}

Result<std::unique_ptr<Transport>> ConnectWithoutKubectl(const kube::KubeconfigChoice& kubeconfig) {
  auto client = OpenBuiltInClient(kubeconfig);
  if (client.ok() || client.error().code() != Code::kUnsupported) return client;
  return Error(Code::kUnsupported, client.error().message() + ", or put kubectl or oc in PATH");
}

}  // namespace ndp::kubectl::platform
