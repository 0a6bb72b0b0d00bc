// Finds the driver's libraries and programs wherever the node keeps them. NVML, CDI, mounts, MPS
// and `ndp doctor` all use this search. Paths are those on the node, below the driver root; for
// this process, see DriverRoot::Locate. One thread, one pass.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "nvml/driver_root.h"

namespace ndp::nvml {

inline constexpr const char* kNvmlLibrary = "libnvidia-ml.so.1";

class DriverSearch {
 public:
  using Paths = std::vector<std::string>;

  // `root` must outlive it.
  explicit DriverSearch(const DriverRoot& root) : root_(root) {}
  DriverSearch(const DriverSearch&) = delete;
  DriverSearch& operator=(const DriverSearch&) = delete;

  // The real file that the node's programs get for a name such as "libcuda.so.1": by the loader's
  // cache, or else from LibraryDirectories.
  std::optional<std::string> Library(std::string_view soname);
  // The real files whose names match, each once. As in NVIDIA's CDI generator, the usual
  // directories come first, and the loader's cache counts only if they have none. NVML's directory
  // and those of systems without /etc/ld.so.conf follow. The other directories in that file are
  // searched only if nothing else leads to NVML, because they can be on a network mount that hangs.
  Paths OptionalLibraries(std::string_view pattern);
  // The same. As a last resort it searches all LibraryDirectories, unless the loader's cache lists
  // the driver and so already covers them.
  Paths Libraries(std::string_view pattern);
  // The same, but only in these directories.
  Paths FindIn(const Paths& directories, std::string_view pattern) const;
  // The usual directories, those of /etc/ld.so.conf, and those of systems without that file.
  const Paths& LibraryDirectories();

  // A program that runs in a container, too. It may be a link. `directories` are searched first.
  std::optional<std::string> Program(std::string_view name, Paths directories = {}) const;

 private:
  struct Match {
    std::string file;       // the real one
    std::string directory;  // where the search found its name; empty if in the loader's cache
  };
  std::optional<Match> FindSoname(std::string_view soname);
  Paths FindUsableIn(const Paths& directories, std::string_view pattern) const;
  Paths FindInCache(std::string_view pattern);
  void ReadCache();
  void ReadLoaderConfig(const std::string& file, std::set<std::string>& seen);
  bool IsUsable(const std::string& real) const;

  const DriverRoot& root_;
  Paths directories_;  // empty until they are needed
  bool cache_read_ = false;
  std::string cache_;
  std::vector<std::string_view> cached_;  // views into it
};

// Whether NVML is below this root.
bool HasDriver(const os::HostFs& root);
// "570.86.15" of "/usr/lib64/libcuda.so.570.86.15". Empty if the name has no such version.
std::string VersionInName(std::string_view library);
// Not set if the kernel module is not loaded. Empty if its version is unknown.
std::optional<std::string> ReadModuleVersion(const os::HostFs& host);

// The directory of a node that has the driver: "/", or one of those that the GPU Operator and GKE
// use. A `configured` directory replaces the latter. Not set if none has NVML. `host` has /proc.
//
// "/" comes first, unless its NVML lies in one of the others, or mismatches the kernel module while
// the NVML of the Operator's or the configured directory matches.
std::optional<std::string> FindDriverDirectory(const os::HostFs& node, const os::HostFs& host,
                                               const std::optional<std::string>& configured = {});
// Whether GKE installs the driver in this directory of a node.
bool IsGkeDriverDirectory(std::string_view directory);

// For commands that run in the plugin's container or on the node: `mounted` if it exists, or else
// `host`. The GPU Operator's pod has the node's / at another path.
std::string FindMountedRoot(const std::string& mounted, const os::HostFs& host);
// The directory in that one which has the driver.
std::string DetectDriverRoot(const std::string& mounted, const os::HostFs& host);

// Whether the default PATH of containers has this directory.
bool IsOnDefaultPath(std::string_view directory);

}  // namespace ndp::nvml
