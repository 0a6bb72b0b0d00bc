// What every step of App::Update works from: the state of the node at this moment.
#pragma once

#include <memory>

#include "base/conditions.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "resources/pod_devices.h"
#include "resources/resources.h"

namespace ndp::resources {

struct Inputs {
  const config::Settings& settings;
  // Another object if anything in it has changed.
  std::shared_ptr<const inventory::MachineState> machine;
  const PodDevices& pods;      // ids that pods hold, by resource
  const Resources& resources;  // made of settings and machine
  Conditions& conditions;
  // The driver went away less than health.grace ago, and its device nodes may still return.
  bool nodes_in_grace = false;
  const Checkpoint& checkpoint = kEmptyCheckpoint;  // the last readable one; `pods` comes from it
};

}  // namespace ndp::resources
