// Limits the GPU memory of containers with shares of a GPU. A hook in their CDI entry passes the
// limit to the driver. For the device plugin, a GPU gets one more entry for each number of shares.
// With DRA, each share of a claim has an entry. One thread.
#pragma once

#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "cdi/delivery.h"
#include "cdi/discovery.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "resources/resources.h"

namespace ndp::cdi {

// The entry for so many shares of a GPU: "GPU-5f3a….x2". The name does not contain the limit, so a
// container can restart after the limit has changed.
std::string SharesEntry(std::string_view uuid, std::size_t shares);
// The UUID in such a name. Other names are returned as they are.
std::string_view WithoutShares(std::string_view entry);
// Whether the bytes of an answer to Allocate have such a name for this GPU.
bool NamesShares(std::string_view answer, std::string_view uuid);

// The limits that this node can set. Adds conditions that withhold the shares with other limits,
// unless a limit is at least the device's memory. Adds a warning if the driver may forget limits.
// `of_maintenance`: the node's conditions of that source, which affect only the texts.
MemoryLimits PlanMemoryLimits(const config::Settings& settings,
                              const inventory::MachineState& machine,
                              const resources::Resources& offered, const Delivery& delivery,
                              std::vector<Condition>& conditions,
                              config::Api api = config::Api::kDevicePlugin,
                              std::span<const Condition> of_maintenance = {});
// How far the node can hold claims to the amounts of memory that they ask for.
struct ClaimLimits {
  std::set<std::string> limited;   // the GPUs on which a container gets its limit, by UUID
  std::set<std::string> enforced;  // those of them on which the driver also keeps it
  std::vector<Condition> conditions;
};
// `shared`: the GPUs that conditions may be about; null: all.
ClaimLimits PlanClaimLimits(const config::Settings& settings,
                            const inventory::MachineState& machine, const Delivery& delivery,
                            const std::set<std::string>* shared);
// Adds these conditions to `offered`, for a configuration that is not in use yet.
void CheckMemoryLimits(const config::Settings& settings, const inventory::MachineState& machine,
                       const NodeFacts& facts, resources::Resources& offered, config::Api api);

// The hook as NVIDIA's generator writes it. It takes the limit from the container's variables.
void AddMemoryLimitsHook(const Discovery& discovery, const std::string& uuid, Edits& edits);
// Adds the entries for the shares of `devices`.
void AddSharesEntries(const Discovery& discovery, std::vector<Device>& devices);
// Makes the entry of a GPU one of a share with `mib` of its `all_mib`. A container with several
// such entries of one GPU gets their sum.
void LimitToShare(const CdiOptions& options, const std::string& uuid, std::uint64_t mib,
                  std::uint64_t all_mib, Device& entry);
// The `mib` of a hook that LimitToShare has added to the entry with this name; 0 for other hooks.
std::uint64_t LimitOfShare(const Hook& hook, const std::string& entry);

}  // namespace ndp::cdi
