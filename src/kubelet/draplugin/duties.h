// What the gate between the two APIs tells them. Plain data.
#pragma once

#include <optional>
#include <vector>

#include "base/conditions.h"
#include "base/result.h"
#include "config/settings.h"

namespace ndp::draplugin {

// What this instance may do now.
struct Duties {
  std::optional<config::Api> chosen = config::Api::kDevicePlugin;  // not set until it is known
  bool lists_devices = true;                                       // through the device plugin
  bool listens = false;                                            // for the kubelet's calls of DRA
  bool publishes = false;
  bool beside_driver = false;  // another driver for gpu.nvidia.com runs, or has just ended
  Status takes_claims = Error(Code::kUnavailable, "this node does not use DRA now");
  std::vector<Condition> conditions;
};

}  // namespace ndp::draplugin
