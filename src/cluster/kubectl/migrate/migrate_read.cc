// The requests of `kubectl ndp migrate`. All of them only read.
#include <fmt/format.h>

#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "kube/names.h"
#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/migrate/migrate.h"
#include "kubectl/migrate/migrate_dra.h"
#include "kubectl/quotas.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kOldDaemonSetFields =
    "{metadata: {name, namespace, labels, ownerReferences, "
    "annotations: {'meta.helm.sh/*', argocd.argoproj.io/tracking-id}}, "
    "spec: {selector, template, updateStrategy}, "
    "status: {desiredNumberScheduled, numberReady, numberUnavailable}}";
constexpr std::string_view kOldNodeFields =
    "{metadata: {name, namespace, "
    "labels: {'nvidia.com/gpu.deploy.*', nvidia.com/device-plugin.config}}, "
    "status: {capacity: {'nvidia.com/*'}, allocatable: {'nvidia.com/*'}, "
    "nodeInfo: {kubeletVersion}}}";

Error CannotRead(std::string_view what, const kube::ApiResponse& answer) {
  return {Code::kUnavailable, fmt::format("cannot read {}: {}", what, answer.error)};
}

Status ReadAll(Cluster& cluster, std::string_view what, const std::string& path,
               std::string_view fields, std::vector<doc::Value>& objects) {
  const kube::ApiResponse answer = cluster.ForEach(
      what, path + "?limit=500", fields, [&](const doc::Value& each) { objects.push_back(each); });
  if (!answer.ok()) return CannotRead(fmt::format("the {}", what), answer);
  return {};
}

Result<doc::Value> ReadOne(Cluster& cluster, std::string_view kind, const std::string& list,
                           const std::string& name) {
  if (name.empty()) return doc::Value();
  kube::ApiResponse answer = cluster.Get(kind, fmt::format("{}/{}", list, kube::CheckedName(name)));
  if (!answer.ok()) return CannotRead(fmt::format("the {} {}", kind, name), answer);
  return std::move(answer.body);
}

Result<Migration> ReadTakeover(Cluster& cluster, DaemonSet driver, MigrationFacts& facts) {
  DraObjects objects;
  const std::pair<const char*, std::function<void(const doc::Value&)>> lists[] = {
      {"resourceslices", [&](const doc::Value& each) { objects.AddSlice(each); }},
      {"deviceclasses", [&](const doc::Value& each) { objects.classes.push_back(each); }},
      {"resourceclaims", [&](const doc::Value& each) { objects.AddClaim(each); }},
      {"resourceclaimtemplates",
       [&](const doc::Value& each) { objects.templates.push_back(each); }}};
  for (const auto& [kind, add] : lists) {
    const kube::ApiResponse answer = cluster.ForEach(
        kind, fmt::format("/apis/resource.k8s.io/v1/{}?limit=500", kind), kTakeoverFields, add);
    if (answer.ok()) continue;
    return CannotRead(fmt::format("the {}", kind), answer)
        .WithContext("to replace NVIDIA's DRA driver, which needs Kubernetes 1.34");
  }
  NDP_TRY(ReadAll(cluster, "nodes", "/api/v1/nodes", kOldNodeFields, facts.nodes));
  const auto quotas = ReadQuotas(cluster);
  if (quotas.ok()) objects.quotas = *quotas;
  Migration plan = PlanTakeover(driver, facts, objects);
  if (!quotas.ok()) plan.notes.push_back(fmt::format("This command {}.", quotas.error().message()));
  return plan;
}

// NVIDIA's plugin keeps its XIDs only in memory.
void WarnOfWithheldGpus(const MigrationFacts& facts, Migration& plan) {
  std::vector<std::string> names;
  for (const doc::Value& object : facts.nodes) {
    const NodeGpus node = NodeGpus::OnlyResources(object);
    if (node.allocatable() < node.capacity()) names.push_back(node.name);
  }
  if (names.empty()) return;
  plan.steps.insert(plan.steps.begin(),
                    MigrationStep{.text = fmt::format(
                                      "Repair or cordon the nodes that have unhealthy devices: {}. "
                                      "Unless ndp can read the kernel log, it does not know about "
                                      "earlier XIDs, and can advertise these GPUs as healthy.",
                                      FirstOf(names))});
}

}  // namespace

Result<Migration> ReadMigration(Cluster& cluster, MigrationFacts facts, std::string_view name_space,
                                std::string_view name) {
  NDP_TRY(ReadAll(cluster, "DaemonSets", "/apis/apps/v1/daemonsets", kOldDaemonSetFields,
                  facts.daemon_sets));
  NDP_TRY(const DaemonSet daemon_set, FindOldPlugin(facts.daemon_sets, name_space, name));
  if (!daemon_set.DraContainer().is_null()) return ReadTakeover(cluster, daemon_set, facts);
  const OldPlugin old(daemon_set);
  const std::string config_maps =
      fmt::format("/api/v1/namespaces/{}/configmaps", kube::CheckedName(daemon_set.name_space()));
  NDP_TRY(facts.config_map, ReadOne(cluster, "ConfigMap", config_maps, old.config.config_map));
  NDP_TRY(facts.cluster_policy,
          ReadOne(cluster, "ClusterPolicy", "/apis/nvidia.com/v1/clusterpolicies",
                  daemon_set.ClusterPolicy()));
  NDP_TRY(ReadAll(cluster, "nodes", "/api/v1/nodes", kOldNodeFields, facts.nodes));
  Migration plan;
  CarryOver(old, facts, plan);
  PlanSteps(old, facts, plan);
  WarnOfWithheldGpus(facts, plan);
  if (DaemonSet(daemon_set.object()).PluginContainer().is_null()) {
    plan.notes.push_back(
        fmt::format("The container {} is assumed to run NVIDIA's plugin, because it mounts the "
                    "kubelet's device-plugins directory. Verify this before you run the steps.",
                    daemon_set.PluginContainer().TextAt("name")));
  }
  NoteDraDrivers(facts, plan);
  return plan;
}

}  // namespace ndp::kubectl
