// The driver's libraries below its root: which version it has, which files belong to it, and under
// which names programs open them. One thread, one pass.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "cdi/discovery.h"

namespace ndp::cdi {

// Finds libraries by a pattern for their name: in the usual directories, or if these have none, in
// the loader's cache. Returns real files, each once.
class LibraryLocator {
 public:
  explicit LibraryLocator(const DriverRoot& root) : root_(root) {}
  std::vector<std::string> Find(std::string_view pattern);

 private:
  std::vector<std::string> FindInCache(std::string_view pattern);
  void ReadCache();

  const DriverRoot& root_;
  bool cache_read_ = false;
  std::string cache_;
  std::vector<std::string_view> cached_;  // views into it
};

struct DriverLibraries {
  std::string version;
  std::vector<std::string> directories;  // that have libraries of this version
  std::vector<std::string> files;        // what containers need, in the order found
};

// `version` is the one that the driver reports. If it is empty, the name of libcuda or libnvidia-ml
// tells the version. kNotFound if no library of that version is below the root.
Result<DriverLibraries> DiscoverLibraries(const Discovery& discovery, LibraryLocator& locator,
                                          std::string_view version);

// The symbolic links to `files` that programs expect, as SymlinkArgs, each once.
std::vector<std::string> LibraryLinks(const Discovery& discovery,
                                      const std::vector<std::string>& files);

// The names under which programs open the library: first its SONAME (its file name if it has none),
// then those of its LibraryLinks.
std::vector<std::string> LibraryNames(const Discovery& discovery, const std::string& file);

}  // namespace ndp::cdi
