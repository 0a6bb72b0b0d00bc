// Who holds devices, through either API. Plain data.
#pragma once

#include <map>
#include <span>
#include <string>

#include "ledger/ledger.h"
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
};

}  // namespace ndp::holders
