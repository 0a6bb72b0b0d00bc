// What ndp's Helm chart gives the plugin for a values file. It follows the templates `ndp.env` and
// `ndp.findNeeds`, and tests/release/test_values.py compares it with Helm. Pure, any thread.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace ndp::config {

struct ChartValues {
  struct File {
    std::string place;  // for messages
    std::string text;   // after empty lines, so that messages name lines of the values file
  };
  std::map<std::string, File> files;  // config.map
  std::string default_file;           // for nodes without the label; empty: none
  std::string config_map;             // config.name
  bool has_plugin = true;
  // Without those that the chart sets only for the paths and the port of its container.
  std::map<std::string, std::string> variables;
  std::map<std::string, std::string> places;  // "migStrategy (line 3)", by variable
  std::vector<std::string> warnings;
  std::vector<std::string> unchecked;  // for people
};

// kInvalidArgument names the path and line of a wrong value. The files and the values of the
// variables are left to Load.
Result<ChartValues> ReadChartValues(std::string_view text);

}  // namespace ndp::config
