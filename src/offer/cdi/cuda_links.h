// Images built on nvidia/cuda have /usr/local/nvidia/lib64 in LD_LIBRARY_PATH. Their driver check
// looks there, and it wins over a libcuda in the image's loader cache. So with driver-mounts,
// containers get a directory of links to the mounted driver.
//
// It is one mount at /usr/local/nvidia, which a pod's own volume simply covers. Mounts of single
// files would be made inside that volume, and fail if it is read-only.
#pragma once

#include <string_view>

#include "base/result.h"
#include "cdi/spec.h"
#include "config/settings.h"

namespace ndp::cdi {

// In the kubelet's plugin directory. It stays when the program ends, because containers use it.
inline constexpr std::string_view kCudaLinksDirectory = ".ndp-cuda-links-v1";

// Creates what is missing. Several instances may do so at once. kNotFound: there is no plugin
// directory yet.
Status WriteCudaLinks(const config::Settings& settings);

Mount CudaLinksMount(const config::Settings& settings);

}  // namespace ndp::cdi
