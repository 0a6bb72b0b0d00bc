// The files of ndp's own that containers mount beside the driver. They are in the kubelet's plugin
// directory, and stay when the program ends. Several instances may write them at once.
//
// Images built on nvidia/cuda have /usr/local/nvidia/lib and lib64 in LD_LIBRARY_PATH. Their driver
// check looks there, and that wins over a libcuda in the image's loader cache. So without NVIDIA's
// hooks, containers get a directory of links there. It is one mount, which a pod's own volume
// simply covers. Mounts of single files would be made inside that volume, and fail if it is
// read-only.
//
// With the hooks, those links would win over the newer libcuda that a hook chooses. They are then
// in /usr/local/ndp, and reach programs through the loader's cache.
//
// On GKE, pods expect the whole driver directory at /usr/local/nvidia, because installers add
// NCCL's network plugins to it. Containers get that directory at another path, and links to its
// files.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "cdi/options.h"
#include "cdi/spec.h"
#include "config/settings.h"
#include "inventory/machine_state.h"

namespace ndp::cdi {

// All that an answer to Allocate can mount has this name. The check of the kubelet's stored answers
// takes any other mount for a file of the driver.
inline constexpr std::string_view kCudaLinksDirectory = ".ndp-cuda-links-v1";
inline constexpr std::string_view kOwnMountsDirectory = ".ndp-mounts-v1";
inline constexpr std::string_view kCachedLinks = "/usr/local/ndp/lib64";

struct CudaLinks {
  std::vector<Mount> mounts;  // for every container; may be empty
  // By the UUID of a GPU: the profile that keeps EGL and Vulkan to it. Only for a container that
  // has no other GPU.
  std::map<std::string, Mount> profiles;
  std::string error;  // why they could not be written

  std::vector<Condition> Warnings() const;
  bool operator==(const CudaLinks&) const = default;
};

// Writes what is missing. `options` says which hooks containers get. The result is empty while
// there is no plugin directory.
CudaLinks ProvideCudaLinks(const config::Settings& settings, const CdiOptions& options,
                           const inventory::MachineState& machine);

}  // namespace ndp::cdi
