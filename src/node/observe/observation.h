// What an observer may conclude from the health checks. It has less access than the plugin, so some
// findings are about its own container and not about a GPU. Pure, any thread.
#pragma once

#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/conditions.h"
#include "inventory/machine_state.h"
#include "report/node_report.h"

namespace ndp::observe {

struct ObserverAccess {
  std::set<std::string> denied;  // UUIDs of the GPUs that this container may not open or query
  bool driver_hangs = false;     // unlike an error, a hang cannot come from a lack of access
};

// Whether a working GPU can have this condition only because the observer cannot access it.
bool MayComeFromLostAccess(const Condition& condition);

// Returns `found` without the conditions that a lack of access explains, and with PartlyObserved
// for each GPU whose faults can be missed. All next steps work without the plugin.
std::vector<Condition> ObservedConditions(const std::vector<Condition>& found,
                                          const inventory::MachineState& machine,
                                          const ObserverAccess& access);

// Replaces `ndp reset` with nvidia-smi's command for `gpu`, and drops clauses with other commands
// of ndp.
std::string StepWithoutPlugin(std::string_view step, const std::string& gpu);

// Marks the report as an observer's, in which no GPU is advertised and no partly observed GPU is
// healthy.
void MarkAsObserved(report::NodeReport& node);

}  // namespace ndp::observe
