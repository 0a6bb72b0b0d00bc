// Devices that claims hold under a name that the configuration no longer has. They stay in the
// slices, because only a taint on that name evicts the claim's pods. Pure, any thread.
#pragma once

#include <map>
#include <set>
#include <span>
#include <string>

#include "dra/shares.h"
#include "dra/state.h"
#include "ledger/ledger.h"
#include "resources/inputs.h"
#include "resources/resources.h"

namespace ndp::dra {

// How the device was advertised.
struct RetainedDevice {
  std::string resource;
  resources::Device device;
  bool by_memory = false;
  bool memory_enforced = false;
  bool operator==(const RetainedDevice&) const = default;
};
using RetainedDevices = std::map<std::string, RetainedDevice>;  // by the name in the slice

// Sets `advertised` of the claim's devices. A claim that `state` has keeps its stored values.
// `enforced`: as in SliceOptions.
void RecordAdvertised(const State& state, const resources::Resources& offered,
                      const std::set<std::string>& enforced, Claim& claim);

// All are empty after a restart.
struct PreviousSlices {
  const resources::Resources& offered;
  const std::set<std::string>& enforced;
  const RetainedDevices& retained;
};
// If neither `stored` nor `previous` tells how a device was advertised, its resource and number of
// replicas follow from the present configuration and its name.
RetainedDevices FindRetainedDevices(const resources::Inputs& in,
                                    std::span<const ledger::ClaimedDevice> claims,
                                    std::span<const Claim> stored, const Shares& shares,
                                    const PreviousSlices& previous);

}  // namespace ndp::dra
