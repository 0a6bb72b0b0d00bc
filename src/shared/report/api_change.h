// What `kubectl ndp move` must know of the plugin: a part of /status.json. Pure, any thread.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "doc/value.h"

namespace ndp::report {

// A value of kApiLabel between DRA and the device plugin. The node has no slices any more, but
// still prepares the claims that were allocated. Only the API server knows when the last has come.
inline constexpr char kLeavingDra[] = "leaving-dra";

struct ApiChange {
  std::string label;                   // the value of kApiLabel that the plugin follows
  std::string chosen;                  // "dra" or "device-plugin"; empty while it awaits the agent
  bool takes_claims = false;           // the device plugin offers nothing while this is set
  std::vector<std::string> resources;  // the names in its configuration
  std::vector<std::string> obstacles;  // why it could not use DRA
  std::vector<std::string> limits;     // what would not work through DRA
};

void AddToStatus(const ApiChange& change, doc::Value& status);
// Not set if the plugin has no agent, or does not know DRA.
std::optional<ApiChange> ApiChangeIn(const doc::Value& status);

}  // namespace ndp::report
