// What CDI specifications depend on, apart from the machine.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "cdi/spec.h"
#include "config/settings.h"

namespace ndp::cdi {

inline constexpr std::string_view kVendor = "k8s.device-plugin.nvidia.com";

// Classes of devices; each has its own file.
inline constexpr std::string_view kGpuClass = "gpu";
inline constexpr std::string_view kImexClass = "imex-channel";
inline constexpr std::string_view kGdrCopyClass = "gdrcopy";
inline constexpr std::string_view kGdsClass = "gds";
inline constexpr std::string_view kMofedClass = "mofed";

enum class Naming { kUuid, kIndex, kTypeIndex };

// How cdi-mounts gives a library its names. See layout.h.
enum class Layout {
  kMounts,          // each is a mount, so no hook has to run
  kMountsAndLinks,  // those mounts, and NVIDIA's paths besides
  kLinks,           // the real name is a mount, and a hook links the others to it
};

// Where this process looks for programs and data files, and which kernel runs.
struct Environment {
  std::vector<std::string> path;       // $PATH
  std::vector<std::string> data_dirs;  // $XDG_DATA_DIRS or its default
  std::string kernel_release;          // uname -r; empty if unknown
  bool operator==(const Environment&) const = default;
};
Environment ProcessEnvironment();

// By the UUID of a GPU: the MiB that a container with 1, 2, … of its shares may use.
using MemoryLimits = std::map<std::string, std::vector<std::uint64_t>>;

struct CdiOptions {
  std::string vendor = std::string(kVendor);
  std::string gpu_class = std::string(kGpuClass);
  Naming naming = Naming::kUuid;
  bool all_device = false;  // one more device, "all", with the edits of all others
  // The integrated GPU of a Tegra is named as in the kubelet, even if NVML has a UUID for it.
  bool tegra_by_id = false;

  // Where the files are on the host; this process may see them at other paths.
  std::string driver_root = "/";
  std::string dev_root = "/";
  // Write the host path of each node even if it equals the container path. NVIDIA's generator does
  // so if it sees a root at another path than the host.
  bool explicit_host_paths = false;

  std::string hook_path = "/usr/bin/nvidia-ctk";  // on the host
  std::set<std::string> disabled_hooks;           // "all" disables all
  std::set<std::string> unknown_hook_flags;       // without their dashes
  std::set<config::CdiFeature> features;
  MemoryLimits memory_limits;
  std::set<std::string> mps_gpus;  // UUIDs of the GPUs whose containers are clients of MPS

  // Containers get the paths of driver_mounts.h. Otherwise they get exactly NVIDIA's.
  bool by_mounts = false;
  Layout layout = Layout::kMounts;  // of those paths
  std::vector<Mount> own_mounts;    // with them; see cuda_links.h
  bool hooks_may_fail = false;      // this needs the node's shell

  bool gds = false;
  bool mofed = false;
  bool gdrcopy = false;
  std::vector<int> imex_channels;

  Environment environment;

  bool has(config::CdiFeature feature) const { return features.contains(feature); }
  bool uses_hook(std::string_view name) const {
    return !disabled_hooks.contains("all") && !disabled_hooks.contains(std::string(name));
  }
  bool operator==(const CdiOptions&) const = default;
};

// For the device plugin.
CdiOptions OptionsFrom(const config::Settings& settings);

}  // namespace ndp::cdi
