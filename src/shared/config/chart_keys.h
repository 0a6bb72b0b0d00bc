// The names and types of the values of ndp's Helm chart. Pure, any thread.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::config {

// kBoth: the file mixes the two kinds, or has only keys such as `api`, which are of both.
enum class KeysOf { kConfiguration, kChart, kBoth };
KeysOf WhoseKeys(const doc::Value& root);

// In the values of a parent chart, the top-level key below which ndp's values are: one that ndp's
// chart does not know, and that has `config.map`. Empty for other files. kInvalidArgument if there
// are several.
Result<std::string> FindSubchartKey(const doc::Value& root);

struct ChartKeys {
  std::vector<std::string> given;  // the paths of the known values that are set
  std::vector<std::string> warnings;
};

// kInvalidArgument names the path and line of a key that is misspelt or misplaced, or has the wrong
// type. A key that is like no known one is a warning, because it may only hold an anchor.
Result<ChartKeys> CheckChartKeys(const doc::Value& root);

// What the chart takes for a value that is not set. Null for an unknown path.
const doc::Value& UnsetChartValue(std::string_view path);

// Whether the chart takes the value for not set.
bool IsUnset(const doc::Value& value);

// A value as the chart renders it: "true" for `yes`, and "a,b" for a list.
std::string ChartText(std::string_view path, const doc::Value& value);

}  // namespace ndp::config
