// What an environment variable means. Manifests that were written for NVIDIA's programs must work
// with ours, so these rules follow NVIDIA's. Any thread.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "config/option.h"

namespace ndp::config {

// What the variable `name` of `program` says if it is set to `text`. nullopt: it counts as not set.
std::optional<std::string> VariableValue(Program program, Kind kind, std::string_view name,
                                         std::string text);

// Whether an invalid value stops `program`. Otherwise the variable is ignored: NVIDIA's program
// does not read it, so it may be meant for something else.
bool VariableMustBeValid(Program program, std::string_view name);

}  // namespace ndp::config
