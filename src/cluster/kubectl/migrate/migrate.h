// `kubectl ndp migrate`: from the plugin that runs in a cluster to the values of our chart.
// Everything but ReadMigration is pure.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"
#include "kubectl/migrate/old_plugin.h"

namespace ndp::kubectl {

class Cluster;

struct MigrationFacts {
  std::vector<doc::Value> daemon_sets, nodes;
  doc::Value config_map, cluster_policy;  // of the old plugin; null if it has none
  // As given to `kubectl ndp`. The steps must change the cluster that was read.
  std::string kubeconfig, context;
  bool other_flags = false;  // such as --server, which the steps do not repeat
};

struct MigrationStep {
  std::string text;
  std::string command = {};  // for a shell, on one line
};

struct Migration {
  std::string from;  // "the GPU Operator's DaemonSet gpu-operator/…"
  doc::Value values = doc::Value::Map();
  std::vector<std::string> problems;  // until these are solved, the offer may not be the same
  std::vector<MigrationStep> steps;
  std::vector<MigrationStep> way_back;  // the rollback; every plan has one
  std::vector<std::string> notes;       // what else is not carried over, or changes
  std::string caution;       // if the old DaemonSet may be an imitation; also the first of `notes`
  bool knows_image = false;  // the values name it
};

// The name under which the steps expect the output.
inline constexpr std::string_view kValuesFile = "ndp-values.yaml";

// `name_space` and `name` choose among several plugins, and may be empty.
Result<Migration> ReadMigration(Cluster& cluster, MigrationFacts facts, std::string_view name_space,
                                std::string_view name);

// Sets the values that give the same offer on the same nodes, with their problems and notes.
void CarryOver(const OldPlugin& old, const MigrationFacts& facts, Migration& plan);
// Sets the steps, and the values that they need. After CarryOver.
void PlanSteps(const OldPlugin& old, const MigrationFacts& facts, Migration& plan);

// Sets the values that put our pods on the nodes of this one.
void CopyPlacement(const doc::Value& pod, doc::Value& values);

// Sets the resources and annotations, and notes the settings of the pod that have no value.
void CopyPodDetails(DaemonSet old, const doc::Value& container, Migration& plan);

// A file of values for Helm, with everything else in comments.
std::string MigrationYaml(const Migration& plan);
std::string MigrationJson(const Migration& plan);

}  // namespace ndp::kubectl
