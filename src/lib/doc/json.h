// JSON to a value tree and back. Pure, any thread.
#pragma once

#include <string>
#include <string_view>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::doc {

// Strict JSON. An error (kInvalidArgument) names line and column.
Result<Value> ParseJson(std::string_view text);

// On one line if `indent` is negative, else indented by that many spaces per level; without a
// newline at the end. Bytes that are not UTF-8 become U+FFFD. NaN and infinity become null.
std::string ToJson(const Value& value, int indent = -1);

}  // namespace ndp::doc
