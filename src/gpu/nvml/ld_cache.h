// /etc/ld.so.cache: the libraries that the dynamic loader knows. The file may be broken or hostile.
// Pure, any thread.
#pragma once

#include <string_view>
#include <vector>

#include "base/result.h"

namespace ndp::nvml {

// Paths of the 64-bit libraries, in the order of the file and as views into it. Entries that point
// outside the file are left out. kInvalidArgument if it is not a cache in the format of glibc 2.2
// and newer.
Result<std::vector<std::string_view>> ParseLdCache(std::string_view file);

}  // namespace ndp::nvml
