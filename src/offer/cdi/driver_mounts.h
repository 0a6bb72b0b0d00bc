// The driver as plain mounts, for both APIs: the strategies driver-mounts and cdi-mounts. One
// thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "cdi/devices.h"
#include "cdi/discovery.h"

namespace ndp::cdi {

// Where the loader searches without a cache. We do not know which of the two an image has.
#if defined(__aarch64__)
inline constexpr std::string_view kDebianLibraries = "/usr/lib/aarch64-linux-gnu";
#else
inline constexpr std::string_view kDebianLibraries = "/usr/lib/x86_64-linux-gnu";
#endif
inline constexpr std::string_view kRedHatLibraries = "/usr/lib64";

// Goes with the mounts. Triton (torch.compile) looks in the loader's cache, which only a hook could
// update.
inline constexpr char kTritonVariable[] = "TRITON_LIBCUDA_PATH";
inline constexpr char kTritonDirectory[] = "/usr/lib64";

// Every answer of driver-mounts has this mount.
inline constexpr std::string_view kMountedCuda = "/usr/lib64/libcuda.so.1";

// The UUIDs of all the container's devices, for a privileged one, which sees the others too.
inline constexpr char kOwnDevicesVariable[] = "NDP_VISIBLE_DEVICES";

// What a CDI device contains besides the GPU's own nodes, without hooks: each library is mounted
// under every name that programs use to open it. kNotFound if the driver's libraries are missing,
// and kUnsupported on Tegra and WSL.
Result<std::vector<Mount>> BuildDriverMounts(const Discovery& discovery,
                                             const inventory::MachineState& machine,
                                             const ExtraClasses& extras);

}  // namespace ndp::cdi
