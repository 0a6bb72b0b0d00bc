// How cdi-mounts arranges the driver's files in a container. With hooks that work, it gives all
// that NVIDIA's CDI file gives, and adds the paths of driver_mounts.h. One thread.
#pragma once

#include <string>
#include <vector>

#include "cdi/discovery.h"
#include "cdi/node_facts.h"

namespace ndp::cdi {

// Images built on nvidia/cuda, and workloads on GKE, look for the driver here.
inline constexpr char kImageDriverDirectory[] = "/usr/local/nvidia";
// With hooks, the links to GKE's files are mounted here, and a hook links the path above to them.
inline constexpr char kGkeLinksDirectory[] = "/usr/lib/ndp/nvidia";

// Pure. `options` says which hooks containers get.
Layout ChooseLayout(const CdiOptions& options, const NodeFacts& facts);

struct DriverPaths {
  std::vector<Mount> mounts;
  std::vector<std::string> links;  // SymlinkArgs, in the order in which the hook must make them
};

// `nvidias`: what NVIDIA's generator gives. `plain`: the result of BuildDriverMounts. The result
// has every container path of both. The layout in the options says which of them are links.
DriverPaths MergePaths(const Discovery& discovery, DriverPaths nvidias,
                       const std::vector<Mount>& plain);

// The links that ldconfig redirects if the image has a newer version of the same library.
std::vector<std::string> SonameLinks(std::vector<std::string> links);

}  // namespace ndp::cdi
