// Finds files that can be read, but plainly do not offer what their author meant. Pure.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "config/file.h"
#include "config/settings.h"

namespace ndp::config {

struct Mistake {
  std::string message;
  bool usable = true;  // if there is no other configuration
};

// `root` is the document after CanonicalizeKeys, and `settings` were read from it.
std::optional<Mistake> FindMistake(const Node& root, const std::vector<DroppedKey>& dropped,
                                   const Settings& settings);

}  // namespace ndp::config
