// What must change so that a node has a MIG layout. Pure.
#pragma once

#include <map>
#include <set>
#include <string>
#include <vector>

#include "config/mig_configs.h"
#include "ledger/ledger.h"
#include "maintenance/mig_placement.h"

namespace ndp::maintenance {

// Follows the driver's error if it denies the permission to read or change MIG.
inline constexpr char kLayoutNeedsPrivileges[] =
    "; run the plugin privileged (in ndp's chart: set devicePlugin.allowReset=true and remove "
    "securityContext)";

struct GpuPlan {
  inventory::Gpu gpu;    // as it is now
  nvml::MigSetup setup;  // with the profiles that the plan uses
  bool enable = false;   // the wanted mode
  // The driver lists the profiles only in MIG mode, so there are no changes of instances yet.
  bool lacks_profiles = false;
  InstanceChanges changes;

  bool switches_mode() const { return gpu.mig_enabled() != enable; }
  // Also to take back a pending mode.
  bool sets_mode() const { return switches_mode() || gpu.mig_mode->pending != enable; }
  bool has_step() const {
    return sets_mode() || !changes.destroy.empty() || !changes.create.empty();
  }
  bool done() const { return !has_step() && changes.destroy_later.empty(); }
  // What the next step destroys, and what later ones do.
  std::vector<Target> StepTargets() const;
  std::vector<Target> LaterTargets() const;
  // "keep 3g.40gb at 4; create 2g.20gb at 0"
  std::string Text() const;
};

struct MigPlan {
  std::vector<GpuPlan> gpus;                      // those that the layout names
  bool complete = true;                           // false if one of them cannot be read now
  std::map<std::string, std::string> unreadable;  // why, by UUID, if only MIG calls fail
  std::map<std::string, std::string> left_out;    // why, by UUID; see Misfits
  std::set<std::string> named;  // the UUIDs of `gpus`, and of those that cannot be read now
  bool no_gpu_has_mig = false;  // then the layout has no effect
};

// What ndp has seen earlier.
struct MigMemory {
  std::map<unsigned, std::vector<nvml::GpuInstanceProfile>> profiles;  // by PCI id
  std::map<std::string, GpuInstances> places;                          // by UUID
};

// What to do about GPUs that the layout does not fit.
enum class Misfits { kRefuse, kLeaveOut };

// An error if an entry for this node's kind of GPU has an index that the node lacks.
Status CheckIndices(const config::MigLayout& layout, const inventory::MachineState& machine);

// An error if the layout does not fit the GPUs or the strategy.
Result<MigPlan> PlanMig(const config::MigLayout& layout, config::MigStrategy strategy,
                        const inventory::MachineState& machine,
                        const std::vector<ledger::Holder>& holders, const MigMemory& memory,
                        Misfits misfits = Misfits::kRefuse);

// The machine when the plan is done. New MIG devices have made-up UUIDs.
inventory::MachineState MachineAfter(const MigPlan& plan, inventory::MachineState machine);

}  // namespace ndp::maintenance
