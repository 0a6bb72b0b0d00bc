#include "cdi/driver_mounts.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "cdi/driver_files.h"

namespace ndp::cdi {
namespace {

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
  for (const std::string_view loader : {kDebianLibraries, kRedHatLibraries}) {
    for (const std::string& name : names) {
      AddOnce({host_path, JoinPath(JoinPath(loader, directory), name)}, mounts);
    }
  }
}

// The names for which NVIDIA's generator makes links: GBM's backend, and two without a version.
void AddGraphicsNames(std::vector<Mount>& mounts) {
  constexpr std::pair<std::string_view, std::string_view> kNames[] = {
      {"libnvidia-allocator.so.", "gbm/nvidia-drm_gbm.so"},
      {"libnvidia-vulkan-producer.so.", "libnvidia-vulkan-producer.so"},
      {"libglxserver_nvidia.so.", "libglxserver_nvidia.so"}};
  for (const Mount& mount : std::vector(mounts)) {
    for (const auto& [prefix, name] : kNames) {
      if (!BaseName(mount.container_path).starts_with(prefix)) continue;
      AddOnce({mount.host_path, JoinPath(ParentPath(mount.container_path), name)}, mounts);
    }
  }
}

}  // namespace

Result<std::vector<Mount>> BuildDriverMounts(const Discovery& discovery,
                                             const inventory::MachineState& machine,
                                             const ExtraClasses& extras) {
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
  Edits others;
  AddGraphics(discovery, search, driver, others);
  AddFirmware(discovery, driver.version, others);
  for (Mount& mount : others.mounts) {
    if (IsBesideLibraries(driver, mount.container_path)) {
      AddLibrary(discovery, driver, mount.container_path, mounts);
    } else {
      AddOnce(std::move(mount), mounts);
    }
  }
  AddGraphicsNames(mounts);
  Edits programs;
  AddPrograms(discovery, programs);
  for (Mount& mount : programs.mounts) {
    mount.container_path = JoinPath("/usr/bin", BaseName(mount.container_path));
    AddOnce(std::move(mount), mounts);
  }
  for (const auto& [device_class, edits] : extras) {
    for (const Mount& mount : edits.mounts) AddOnce(mount, mounts);
  }
  for (const Mount& own : discovery.options().own_mounts) {
    // A runtime cannot create a mount point below a read-only mount.
    std::erase_if(mounts, [&own](const Mount& mount) {
      return IsBelow(CleanPath(mount.container_path), own.container_path);
    });
    AddOnce(own, mounts);
  }
  return mounts;
}

}  // namespace ndp::cdi
