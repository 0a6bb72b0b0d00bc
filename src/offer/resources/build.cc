#include "resources/build.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <set>
#include <utility>

#include "inventory/selection.h"
#include "resources/models.h"
#include "resources/offered_devices.h"
#include "resources/sharing.h"

namespace ndp::resources {
namespace {

// A pod cannot choose between devices under one name.
void CheckKinds(const Resource& resource, std::vector<Condition>& conditions) {
  std::set<std::string> kinds;
  for (const Device& device : resource.devices) {
    kinds.insert(device.mig() ? "MIG " + device.profile : "full GPUs");
  }
  if (kinds.size() < 2) return;
  conditions.push_back({.target = {.resource = resource.name},
                        .reason = Reason::kMixedKinds,
                        .message = fmt::format("{} has devices of different kinds: {}",
                                               resource.name, fmt::join(kinds, ", ")),
                        .next_step = "give each kind a name of its own"});
}

}  // namespace

Result<Resources> Build(const config::Settings& settings, const inventory::MachineState& machine,
                        const BuildContext& context) {
  Resources out;
  for (std::string& message : inventory::UnusedSelectors(settings.devices, machine)) {
    out.conditions.push_back({.reason = Reason::kUnusedSelector, .message = std::move(message)});
  }
  NDP_TRY(
      ShareDevices(settings.sharing, machine, context, OfferDevices(settings, machine, out), out));
  for (Resource& resource : out.resources) {
    std::ranges::stable_sort(resource.devices, {}, &Device::gpu);
    // Under `single`, devices of another kind are a condition already.
    if (settings.common.mig_strategy == config::MigStrategy::kMixed) {
      CheckKinds(resource, out.conditions);
    }
    CheckModels(resource, machine, out.conditions);
  }
  return out;
}

const Condition* BlockerOfAllDevices(const Resources& offered,
                                     const std::vector<Condition>& conditions) {
  const Condition* first = nullptr;
  for (const Resource& resource : offered.resources) {
    for (const Device& device : resource.devices) {
      const Target target = device.target(resource.name);
      const auto found = std::ranges::find_if(conditions, [&target](const Condition& each) {
        return each.blocks && each.target.Overlaps(target);
      });
      if (found == conditions.end()) return nullptr;
      if (first == nullptr) first = &*found;
    }
  }
  return first;
}

}  // namespace ndp::resources
