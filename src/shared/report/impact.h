// How serious a condition is. `ndp status`, the overview and `why` all ask here, and have no list
// of reasons. Pure, any thread.
#pragma once

#include "report/node_report.h"

namespace ndp::report {

// What a condition means for its devices. The worst comes first. Up to kHeld, they are Unhealthy.
enum class Impact {
  kBroken,
  kFenced,
  kChanging,  // they wait for a change that no pod is known to hold up
  kHeld,      // they wait for pods to terminate
  kDegraded,  // they work, but worse than they should
  kWarning,   // they work, but need an administrator's attention
  kNote,      // only listed among the details
};

// `condition` is one of `node`. An unknown reason that does not block is a note.
Impact ImpactOf(const Condition& condition, const NodeReport& node);

// Whether a summary of the node must mention the condition, besides counting Unhealthy devices.
bool NeedsMention(const Reason& reason, Impact impact);

}  // namespace ndp::report
