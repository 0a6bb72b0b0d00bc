// What an observer may conclude from the health checks. It has less access than the plugin, so some
// findings are about its own container and not about a GPU. Pure, any thread.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "inventory/machine_state.h"
#include "report/node_report.h"

namespace ndp::observe {

struct ObserverAccess {
  std::set<std::string> denied;      // UUIDs of the GPUs that this container may not open or query
  bool driver_hangs = false;         // unlike an error, a hang cannot come from a lack of access
  std::optional<Code> driver_error;  // why the driver cannot be opened
};

// Whether a working GPU can have this condition only because the observer cannot access it.
bool MayComeFromLostAccess(const Condition& condition);

// Returns `found` without the conditions that a lack of access explains, and with PartlyObserved
// for each GPU whose faults can be missed. All next steps work without the plugin.
std::vector<Condition> ObservedConditions(const std::vector<Condition>& found,
                                          const inventory::MachineState& machine,
                                          const ObserverAccess& access);

// The condition's next step for a node on which commands such as `ndp reset` do not work. The
// reason and the remedy decide whether it differs from the plugin's.
std::string StepWithoutPlugin(const Condition& condition);

// Marks the report as an observer's, in which no GPU is advertised and no partly observed GPU is
// healthy.
void MarkAsObserved(report::NodeReport& node);

}  // namespace ndp::observe
