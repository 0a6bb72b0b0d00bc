// The sections of the configuration file that are more than single values. Each function takes the
// node of its section, which may be absent. Errors go to the node's FirstError. Pure.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "config/file.h"
#include "config/settings.h"

namespace ndp::config {

// Whether enable-resource-naming is on. If it is off, `rename`, `devices` and `resources` are
// checked and then ignored, as in NVIDIA's plugin; `ignored` lists what would change.
struct Naming {
  bool on = false;
  std::vector<std::string> ignored = {};
};

// `sharing`: the section that is used.
Sharing ReadSharing(const Node& section, Naming& naming, std::vector<std::string>& warnings);
// `resources`.
NameRules ReadNameRules(const Node& section, Naming& naming);
// `devices`.
Devices ReadDevices(const Node& section);
// The five lists of `health.xids`.
std::map<std::uint64_t, XidClass> ReadMovedXids(const Node& section);

// The name of an extended resource with its prefix: nvidia.com/gpu. `name` may lack the prefix. A
// name that Kubernetes does not allow is an error at `node`.
std::string CheckResourceName(const Node& node, std::string_view name);

}  // namespace ndp::config
