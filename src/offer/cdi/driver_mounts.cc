#include "cdi/driver_mounts.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "cdi/cuda_links.h"
#include "cdi/driver_files.h"

namespace ndp::cdi {
namespace {

// Debian's loader searches the first directory without a cache, Red Hat's the second. We do not
// know which one the image has.
constexpr const char* kLoaderDirectories[] = {
#if defined(__aarch64__)
    "/usr/lib/aarch64-linux-gnu",
#else
    "/usr/lib/x86_64-linux-gnu",
#endif
    "/usr/lib64"};

// A kubelet complains about two mounts at one path. The first one wins, as with CDI links.
void AddOnce(Mount mount, std::vector<Mount>& mounts) {
  if (std::ranges::find(mounts, mount.container_path, &Mount::container_path) == mounts.end()) {
    mounts.push_back(std::move(mount));
  }
}

// False for a library in a directory of its own, such as vdpau.
bool IsBesideLibraries(const DriverLibraries& driver, std::string_view file) {
  return std::ranges::find(driver.directories, ParentPath(file)) != driver.directories.end();
}

void AddLibrary(const Discovery& discovery, const DriverLibraries& driver, const std::string& file,
                std::vector<Mount>& mounts) {
  const std::string_view directory =
      IsBesideLibraries(driver, file) ? "" : BaseName(ParentPath(file));
  const std::vector<std::string> names = LibraryNames(discovery, file);
  // After a driver update a container may start again with its old mounts. The host's link leads to
  // the new driver.
  const std::string link = JoinPath(ParentPath(file), names.front());
  const std::string host_path =
      HostPath(discovery, discovery.driver().Resolve(link) == file ? link : file);
  for (const char* loader : kLoaderDirectories) {
    for (const std::string& name : names) {
      AddOnce({host_path, JoinPath(JoinPath(loader, directory), name)}, mounts);
    }
  }
}

}  // namespace

CudaLinks ProvideCudaLinks(const config::Settings& settings) {
  // The links do the job of this hook. Docker would refuse a pod with a volume at their path.
  if (settings.cdi.disabled_hooks.contains("update-ldcache") ||
      os::HostFs(settings.common.driver_root_ctr_path).Exists("/run/cri-dockerd.sock")) {
    return {};
  }
  const Status written = WriteCudaLinks(settings);
  if (written.ok()) return {.mount = CudaLinksMount(settings)};
  return {.error = written.error().code() == Code::kNotFound ? "" : written.error().message()};
}

Result<DriverMounts> BuildDriverMounts(const Discovery& discovery,
                                       const inventory::MachineState& machine,
                                       const ExtraClasses& extras, const CudaLinks& links) {
  if (machine.platform != inventory::Platform::kNvml) {
    return Error(Code::kUnsupported,
                 fmt::format("--device-list-strategy=driver-mounts does not work on platform {}: "
                             "use envvar with NVIDIA's container runtime, or cdi-cri",
                             inventory::PlatformName(machine.platform)));
  }
  DriverSearch search(discovery.driver());
  NDP_TRY(const DriverLibraries driver,
          DiscoverLibraries(discovery, search, machine.driver.driver_version));
  std::vector<Mount> mounts;
  for (const std::string& file : driver.files) AddLibrary(discovery, driver, file, mounts);
  // The sockets of the driver's daemons are left out. Runtimes create a directory for a mount whose
  // source is missing, and after a reboot a daemon would find that directory instead of its socket.
  Edits others = DiscoverGraphics(discovery, search, driver);
  AddFirmware(discovery, driver.version, others);
  for (Mount& mount : others.mounts) {
    if (IsBesideLibraries(driver, mount.container_path)) {
      AddLibrary(discovery, driver, mount.container_path, mounts);
    } else {
      AddOnce(std::move(mount), mounts);
    }
  }
  Edits programs;
  AddPrograms(discovery, programs);
  for (Mount& mount : programs.mounts) {
    mount.container_path = JoinPath("/usr/bin", BaseName(mount.container_path));
    AddOnce(std::move(mount), mounts);
  }
  for (const auto& [device_class, edits] : extras) {
    for (const Mount& mount : edits.mounts) AddOnce(mount, mounts);
  }
  if (links.mount) mounts.push_back(*links.mount);
  DriverMounts built{.mounts = std::move(mounts)};
  if (!links.error.empty()) {
    built.warnings.push_back(
        {.reason = Reason::kCudaLinksNotWritten,
         .message = "images built on nvidia/cuda may not find the driver: " + links.error,
         .next_step = "make the directory writable, and check the disk"});
  }
  return built;
}

}  // namespace ndp::cdi
