#include "cdi/cuda_links.h"

#include <unistd.h>

#include <cerrno>
#include <filesystem>

#include "base/path.h"
#include "driver/injection.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "os/selinux.h"

namespace ndp::cdi {
namespace {

// Below /usr. Images have their own copies of these libraries, in "compat" or "stubs". The loader
// skips a link to a library that this driver does not have.
constexpr const char* kLinks[] = {"bin/nvidia-smi",
                                  "lib64/libcuda.so",
                                  "lib64/libcuda.so.1",
                                  "lib64/libcudadebugger.so.1",
                                  "lib64/libnvidia-ml.so.1",
                                  "lib64/libnvidia-nvvm.so.4",
                                  "lib64/libnvidia-nvvm70.so.4",
                                  "lib64/libnvidia-ptxjitcompiler.so.1"};

// Also mount points for pods that have a volume at one of them.
constexpr const char* kDirectories[] = {"bin", "lib", "lib64", "toolkit"};

// Every kubelet uses this path, whatever its --root-dir is.
constexpr std::string_view kHostPluginDirectory = "/var/lib/kubelet/device-plugins";

}  // namespace

Status WriteCudaLinks(const config::Settings& settings) {
  const std::filesystem::path parent = settings.plugin.socket_dir;
  NDP_TRY(os::Identify(parent));
  const std::filesystem::path directory = parent / kCudaLinksDirectory;
  const os::HostFs host(settings.common.host_root);
  for (const char* name : kDirectories) {
    NDP_TRY(os::MakeDirectory(directory / name));
    NDP_TRY(os::LabelForContainers(host, directory / name));
  }
  for (const char* name : kLinks) {
    const std::string link = directory / name;
    if (symlink(JoinPath("/usr", name).c_str(), link.c_str()) != 0 && errno != EEXIST) {
      return ErrnoError(errno, "create " + link);
    }
    NDP_TRY(os::LabelForContainers(host, link));
  }
  return os::LabelForContainers(host, directory);
}

Mount CudaLinksMount(const config::Settings& settings) {
  const os::HostFs host(settings.common.host_root);
  const bool contained = driver::RunsInContainer(host.Read("/proc/self/mountinfo").value_or(""));
  return {.host_path = JoinPath(contained ? kHostPluginDirectory : settings.plugin.socket_dir,
                                kCudaLinksDirectory),
          .container_path = "/usr/local/nvidia"};
}

}  // namespace ndp::cdi
