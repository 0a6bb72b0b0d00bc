// Detects driver files that a container runtime has put into our own container. They become useless
// when the driver is upgraded on the host, or when the device cgroup is rewritten. Then only a new
// container helps.
#pragma once

#include <filesystem>
#include <span>
#include <string>
#include <string_view>

#include "os/host_fs.h"

namespace ndp::driver {

// The `mountinfo` for the functions below: the last line of /proc/self/mountinfo for each of /,
// /dev, /dev/nvidiactl, NVML and libcuda. Empty if the file cannot be read.
std::string ReadOwnMounts(const os::HostFs& host);
// The last result of ReadOwnMounts, which it calls only if there is none for `host`. A busy node
// has thousands of mounts, so only the poll of the node's facts reads them again. Any thread.
std::string LastOwnMounts(const os::HostFs& host);

struct ContainerSigns {
  std::string_view mountinfo;            // see ReadOwnMounts
  bool has_host_root = false;            // --host-root is not /
  bool has_systemd = false;              // /run/systemd/system exists
  bool has_kubernetes_variable = false;  // KUBERNETES_SERVICE_HOST is set
};
bool IsContainer(const ContainerSigns& signs);
// IsContainer for this process. `host` is --host-root.
bool RunsInContainer(const os::HostFs& host);

// Whether the host's /dev, or a node of it, is mounted at `path`.
bool IsHostDevMount(std::string_view mountinfo, std::string_view path);

struct InjectionInputs {
  bool in_container = false;
  std::string_view mountinfo;          // see ReadOwnMounts
  std::filesystem::path library;       // the libnvidia-ml that was loaded last
  std::filesystem::path driver_root;   // as this process sees it
  std::filesystem::path devices_root;  // whose /dev is used
};

// False outside of containers, and if we use both the driver root and the /dev of the host.
bool DriverIsInjected(const InjectionInputs& in);

// Where a container runtime has mounted the driver's library into our container; empty if nowhere.
// Mounts under `host_directories` belong to the host.
std::string InjectedLibrary(std::string_view mountinfo,
                            std::span<const std::filesystem::path> host_directories);

}  // namespace ndp::driver
