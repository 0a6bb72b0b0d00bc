// What follows from settings together: values that are derived from others, and contradictions.
#pragma once

#include <string>
#include <string_view>

#include "base/result.h"
#include "config/load.h"

namespace ndp::config {

// For Load.
Status Resolve(Loaded& loaded, const Inputs& inputs);

// People give the directory that contains /dev, or that /dev itself. Returns the former.
std::string DevRootOf(std::string_view path);

}  // namespace ndp::config
