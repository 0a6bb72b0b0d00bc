// The files that say which MIG layout a node should have, and where its instances were.
#pragma once

#include <map>
#include <optional>
#include <string>

#include "config/mig_configs.h"
#include "config/settings.h"
#include "doc/value.h"
#include "maintenance/mig_placement.h"

namespace ndp::maintenance {

struct MigChoice {
  std::string name;                                 // empty: no layout is wanted
  std::optional<Result<config::MigLayout>> layout;  // set if there is a name
  bool lacks_labels = false;                        // the agent has not told them yet
  std::string manager;  // why NVIDIA's MIG manager seems to be in charge; empty if it does not
};
MigChoice ReadMigChoice(const config::Settings& settings);
// Written by `ndp-kube agent`; empty without one.
std::string MigLabelsPath(const config::Settings& settings);

// Pods keep the UUIDs of their MIG devices over a reboot, and a UUID depends on the place.
using MigPlaces = std::map<std::string, GpuInstances>;  // by the UUID of the GPU
MigPlaces MigPlacesFromDoc(const doc::Value& document);
doc::Value MigPlacesToDoc(const MigPlaces& places);

}  // namespace ndp::maintenance
