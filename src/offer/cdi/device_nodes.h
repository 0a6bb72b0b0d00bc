// Whether the device nodes that CUDA needs exist, as far as this process can tell. Any thread.
#pragma once

#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "resources/inputs.h"

namespace ndp::cdi {

// The /dev that MachineState::device_nodes comes from.
struct DevView {
  // If not, it is that of our container: it has only what the runtime put there at the start.
  bool is_hosts = false;
  // The host has the nodes that we see, below --dev-root. So an answer may name them.
  bool can_pass = false;
};
// `mounts`: see driver::ReadOwnMounts.
DevView ReadDevView(const config::Common& common, std::string_view mounts);

struct Delivery;

// What blocks devices. `has_seen_nodes`: if this process has never seen a node, it may have no /dev
// to look at.
std::vector<Condition> FindMissingNodes(const resources::Inputs& in, const Delivery& delivery,
                                        bool has_seen_nodes);

}  // namespace ndp::cdi
