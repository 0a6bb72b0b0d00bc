// Reads the TOML files of CRI-O and of NVIDIA's toolkit. Pure, any thread.
#pragma once

#include <string_view>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::cdi {

// Keeps tables, lists, strings and booleans; other values become null. kInvalidArgument if the text
// is not TOML, has more than 256 KiB, or is nested too deeply.
Result<doc::Value> ParseToml(std::string_view text);

}  // namespace ndp::cdi
