// The files that say which MIG layout a node should have, which one it had, and where its instances
// were.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>

#include "config/mig_configs.h"
#include "config/settings.h"
#include "doc/value.h"
#include "maintenance/mig_placement.h"

namespace ndp::maintenance {

struct MigChoice {
  std::string name;                                 // empty: no layout is wanted
  std::optional<Result<config::MigLayout>> layout;  // set if there is a name
  std::string text;                                 // of the layout, see config::MigConfigsText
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

// What MIG layouts have done to this node, stored over reboots.
struct MigRecord {
  // The last layout that worked. If there is none, the name is empty.
  std::string name, text;
  std::optional<config::MigLayout> layout;  // not set if the text cannot be read
  // The GPUs for which a layout has asked for MIG mode, and that were not seen without it since.
  std::set<std::string> divided;
};
MigRecord MigRecordFromDoc(const doc::Value& document);
// An earlier release has stored only the places of its instances.
MigRecord MigRecordFromPlaces(const MigPlaces& places);
doc::Value MigRecordToDoc(const MigRecord& record);

}  // namespace ndp::maintenance
