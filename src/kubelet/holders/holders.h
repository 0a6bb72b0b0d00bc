// Who holds devices, through either API. Plain data.
#pragma once

#include <map>
#include <set>
#include <span>
#include <string>

#include "inventory/machine_state.h"
#include "ledger/ledger.h"
#include "mps/holders_file.h"
#include "resources/pod_devices.h"

namespace ndp::holders {

// It points into its readers, so do not keep it.
struct Holders {
  const resources::PodDevices& devices;  // through the device plugin
  bool known = false;                    // otherwise some may be missing
  // Both come some seconds after a new pod.
  const ledger::PodNames& names;
  const std::map<std::string, std::string>& containers;  // by the UUID of their device
  std::span<const ledger::ClaimedDevice> claims;
  const resources::Checkpoint& checkpoint = resources::kEmptyCheckpoint;

  // Without admin access, and without claims that have not been prepared in this boot.
  std::set<mps::GpuHolder> OfGpus(const inventory::MachineState& machine) const;
};

}  // namespace ndp::holders
