// What --help says about the commands whose options are those of config/option.h.
#pragma once

#include <map>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "config/option.h"

namespace ndp::args {

// Each has a command line, and what it does.
using HelpExamples = std::vector<std::pair<std::string, std::string>>;

// Flags have no dashes here. Those that are not listed are still accepted.
struct CommandHelp {
  std::string description;
  HelpExamples examples;  // without the name of the command, which depends on how it was called
  std::set<std::string_view> only = {};  // the flags to list; empty: all but `without`
  std::set<std::string_view> without = {};
  std::map<std::string_view, std::string> defaults = {};  // those that differ from the program's

  bool Lists(std::string_view flag) const {
    return only.empty() ? !without.contains(flag) : only.contains(flag);
  }
};

CommandHelp HelpOf(config::Program program);

}  // namespace ndp::args
