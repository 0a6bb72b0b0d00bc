// Devices that claims hold under a name that the configuration no longer has. They stay in the
// slices, because only a taint on that name evicts the claim's pods. Pure, any thread.
#pragma once

#include <map>
#include <span>
#include <string>

#include "dra/shares.h"
#include "ledger/ledger.h"
#include "resources/inputs.h"
#include "resources/resources.h"

namespace ndp::dra {

// How the device was advertised.
struct RetainedDevice {
  std::string resource;
  resources::Device device;
  bool by_memory = false;
  bool operator==(const RetainedDevice&) const = default;
};
using RetainedDevices = std::map<std::string, RetainedDevice>;  // by the name in the slice

// `last_offered` and `last` are those of the previous slices. After a restart they are empty, so
// the resource and the number of replicas follow from the present configuration and the name.
RetainedDevices FindRetainedDevices(const resources::Inputs& in,
                                    std::span<const ledger::ClaimedDevice> claims,
                                    const Shares& shares, const resources::Resources& last_offered,
                                    const RetainedDevices& last);

}  // namespace ndp::dra
