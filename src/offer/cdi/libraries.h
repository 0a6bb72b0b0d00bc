// The driver's libraries below its root: which version it has, which files belong to it, and under
// which names programs open them. One thread, one pass.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "cdi/discovery.h"

namespace ndp::cdi {

struct DriverLibraries {
  std::string version;
  std::vector<std::string> directories;  // that have libraries of this version
  std::vector<std::string> files;        // what containers need, in the order found
};

// `version` is the one that the driver reports. If it is empty, the name of libcuda or libnvidia-ml
// tells the version. kUnavailable if the root has only another version, and kNotFound if it has
// none.
Result<DriverLibraries> DiscoverLibraries(const Discovery& discovery, DriverSearch& search,
                                          std::string_view version);
// The next step for such an error; empty if the default step of the reason applies.
std::string StepForLibraries(const Error& error);

// The symbolic links to `files` that programs expect, as SymlinkArgs, each once.
std::vector<std::string> LibraryLinks(const Discovery& discovery,
                                      const std::vector<std::string>& files);

// The names under which programs open the library: first its SONAME (its file name if it has none),
// then those of its LibraryLinks.
std::vector<std::string> LibraryNames(const Discovery& discovery, const std::string& file);

}  // namespace ndp::cdi
