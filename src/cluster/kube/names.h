// The check of a name that comes from the cluster, or from a node. Pure, any thread.
#pragma once

#include <string>
#include <string_view>

#include "base/text.h"

namespace ndp::kube {

// For a URL or a printed command: the name if a pod, node or container can have it, and otherwise a
// placeholder that no object has. The API server does not validate all fields that contain names.
inline std::string CheckedName(std::string_view name) {
  return std::string(IsDns1123Subdomain(name) ? name : "INVALID-NAME");
}

}  // namespace ndp::kube
