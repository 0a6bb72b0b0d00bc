#include "kubectl/move/move_check.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <set>

#include "doc/json.h"
#include "kube/object.h"
#include "kubectl/fleet.h"
#include "kubectl/print.h"
#include "report/answer_rules.h"
#include "report/dra_files.h"
#include "report/dra_rules.h"

namespace ndp::kubectl {
namespace {

// The pods that have GPUs now, by how they got them.
struct GpuPods {
  std::vector<std::string> by_plugin, by_plugin_for_init, by_dra_name;
};

GpuPods SortPods(const std::vector<doc::Value>& pods) {
  const auto ends_with_gpu = [](const doc::Value& init) {
    return init.TextAt("restartPolicy") != "Always" &&
           !RequestOf(doc::MapOf({{"spec", doc::MapOf({{"containers", std::vector{init}}})}}))
                .empty();
  };
  GpuPods sorted;
  for (const doc::Value& pod : pods) {
    if (HasEnded(pod) || pod.At("spec").TextAt("nodeName").empty() || RequestOf(pod).empty()) {
      continue;
    }
    if (pod.At("status").At("extendedResourceClaimStatus").is_map()) {
      sorted.by_dra_name.push_back(FullNameOf(pod));
      continue;
    }
    sorted.by_plugin.push_back(FullNameOf(pod));
    if (std::ranges::any_of(pod.At("spec").At("initContainers").items(), ends_with_gpu)) {
      sorted.by_plugin_for_init.push_back(FullNameOf(pod));
    }
  }
  return sorted;
}

bool IsLongInStarting(const doc::Value& pod, WallTime now) {
  const WallTime since = ParseWallTime(pod.At("status").TextAt("startTime")).value_or(now);
  return !HasEnded(pod) && pod.At("status").TextAt("phase") != "Running" &&
         now - since > std::chrono::minutes(1);
}

// Those that wait for something else, such as a volume. The kubelet prepares claims after that.
std::vector<std::string> StuckPods(const MoveFacts& facts, WallTime now) {
  const auto claims = UnpreparedClaims(facts);
  std::vector<std::string> names;
  for (const doc::Value& pod : facts.pods) {
    if (claims.contains(pod.At("metadata").TextAt("uid")) && IsLongInStarting(pod, now))
      names.push_back(FullNameOf(pod));
  }
  return names;
}

// Of several classes for a name, Kubernetes uses the newest.
void CheckClasses(const std::vector<std::string>& resources, const std::vector<doc::Value>& classes,
                  std::vector<std::string>& obstacles) {
  const auto time = [](const doc::Value& each) {
    return each.At("metadata").TextAt("creationTimestamp");
  };
  for (const std::string& resource : resources) {
    const doc::Value* newest = nullptr;
    for (const doc::Value& each : classes) {
      if (each.At("spec").TextAt("extendedResourceName") != resource) continue;
      if (newest == nullptr || time(each) > time(*newest)) newest = &each;
    }
    if (newest == nullptr) {
      obstacles.push_back(fmt::format(
          "no DeviceClass serves {}. Next step: set dra.enabled=true in your values file{}, and "
          "upgrade the chart",
          resource, resource == "nvidia.com/gpu" ? "" : ", add this name to dra.resources"));
    } else if (!doc::ToJson(newest->At("spec").At("selectors")).contains(report::kDraDriver)) {
      obstacles.push_back(
          fmt::format("the DeviceClass {} serves {}, but does not select {}. Next step: delete it",
                      newest->At("metadata").TextAt("name"), resource, report::kDraDriver));
    }
  }
}

void CheckVersion(std::string_view part, const std::string& version,
                  std::vector<std::string>& obstacles) {
  if (report::ServesPlainPods(version)) return;
  obstacles.push_back(
      fmt::format("the {} is {}, and pods that request nvidia.com/gpu need 1.36 with DRA. Next "
                  "step: upgrade it",
                  part, version.empty() ? "of an unknown version" : version));
}

// With a switch, all pairs are alike, and the choice does not matter.
bool NvLinksDiffer(const report::NodeReport& node) {
  std::set<std::string> kinds;
  for (std::size_t row = 0; row < node.links.size(); ++row) {
    for (std::size_t column = row + 1; column < node.links[row].size(); ++column) {
      const std::string& link = node.links[row][column];
      kinds.insert(link.starts_with("NV") ? link : "");
    }
  }
  return kinds.size() > 1;
}

void AddLosses(const report::NodeReport& node, const MoveSurroundings& around,
               std::vector<std::string>& losses) {
  losses.emplace_back("nodeName: a GPU pod that sets it is rejected; use a nodeSelector");
  if (around.preempts != false) {
    losses.emplace_back("preemption: a pod of higher priority cannot take the GPU of another pod");
  }
  std::set<int> numa_nodes;
  for (const report::GpuReport& gpu : node.gpus) {
    if (gpu.numa_node) numa_nodes.insert(*gpu.numa_node);
  }
  const std::string& policy = around.topology_policy;
  if (policy.empty() ? numa_nodes.size() > 1 : policy != "none" && !numa_nodes.empty()) {
    losses.push_back(
        fmt::format("NUMA alignment: the kubelet's topologyManagerPolicy ({}) ignores GPUs of DRA",
                    policy.empty() ? "if it has one" : policy));
  }
  if (NvLinksDiffer(node)) {
    losses.emplace_back(
        "the choice by NVLink: a pod gets linked GPUs only if its claim matches nvlinkGroup");
  }
}

// The cluster autoscaler expects allocatable GPUs on a node with one of these.
constexpr std::string_view kAutoscalerGpuLabels[] = {
    "k8s.amazonaws.com/accelerator", "kubernetes.azure.com/accelerator",
    "cloud.google.com/gke-accelerator", "cluster-api/accelerator"};

constexpr std::string_view kExporterReadsClaims = "KUBERNETES_ENABLE_DRA";

bool IsExporterThatBreaks(const doc::Value& container, const MoveSurroundings& around) {
  const bool reads_claims =
      kube::ItemWith(container.At("env"), "name", kExporterReadsClaims).TextAt("value") == "true";
  return container.TextAt("image").contains("dcgm-exporter") &&
         !(reads_claims && around.serves_v1beta1);
}

// Such a pod of KAI Scheduler asks for no resource.
bool HasGpuFraction(const doc::Value& pod) {
  const doc::Value& annotations = pod.At("metadata").At("annotations");
  return annotations.Find("gpu-fraction") != nullptr || annotations.Find("gpu-memory") != nullptr;
}

// Programs that read the allocatable nvidia.com/gpu, which is 0 with DRA. docs/dra.md lists them.
void WarnOfNeighbours(const MoveFacts& facts, const MoveSurroundings& around,
                      std::vector<std::string>& warnings) {
  const doc::Value& labels = facts.node.At("metadata").At("labels");
  if (labels.Find("karpenter.sh/nodepool") != nullptr) {
    warnings.emplace_back(
        "Karpenter manages this node. It never consolidates a node that it has started for "
        "nvidia.com/gpu and that uses DRA, and by default starts none for claims");
  }
  for (const std::string_view label : kAutoscalerGpuLabels) {
    if (labels.Find(label) == nullptr ||
        labels.TextAt("cloud.google.com/gke-gpu-dra-driver") == "true") {
      continue;
    }
    warnings.push_back(
        fmt::format("the cluster autoscaler, if you use it, counts a DRA node with the label {} as "
                    "unready. In versions 1.35 and 1.36, one such node outside the autoscaled "
                    "groups stops all scaling. Inside a group, the node can be removed after 20 "
                    "minutes",
                    label));
  }
  std::map<std::string, std::vector<std::string>> by_scheduler;
  std::vector<std::string> exporters, fractions;
  const auto breaks = [&around](const doc::Value& each) {
    return IsExporterThatBreaks(each, around);
  };
  for (const doc::Value& pod : facts.pods) {
    if (HasEnded(pod)) continue;
    const std::string scheduler = pod.At("spec").TextAt("schedulerName");
    if (!scheduler.empty() && scheduler != "default-scheduler" && !RequestOf(pod).empty())
      by_scheduler[scheduler].push_back(FullNameOf(pod));
    if (HasGpuFraction(pod)) fractions.push_back(FullNameOf(pod));
    if (std::ranges::any_of(pod.At("spec").At("containers").items(), breaks))
      exporters.push_back(FullNameOf(pod));
  }
  for (const auto& [scheduler, pods] : by_scheduler) {
    warnings.push_back(fmt::format(
        "the scheduler {} may find no nvidia.com/gpu on a node with DRA, as Volcano 1.15 and KAI "
        "0.16 do not. It has placed {}",
        scheduler, FirstOf(pods)));
  }
  if (!fractions.empty()) {
    warnings.push_back(
        "KAI Scheduler 0.16 and 0.17 give no fraction of a GPU on a node with DRA. These pods have "
        "one: " +
        FirstOf(fractions));
  }
  if (around.has_kueue) {
    warnings.emplace_back(
        "Kueue is installed. Its topology-aware scheduling finds no GPUs on a node with DRA, and "
        "its quotas count claims only with deviceClassMappings");
  }
  if (!exporters.empty()) {
    warnings.push_back(
        "the metrics of dcgm-exporter lose their pod labels unless it has "
        "KUBERNETES_ENABLE_DRA=true. With that, version 4.8.2 waits for resource.k8s.io/v1beta1, "
        "which API servers do not serve by default: " +
        FirstOf(exporters));
  }
}

bool OnlyDraLimitsMemory(const report::NodeReport& node) {
  const auto has_limit = [](const report::GpuReport& gpu) {
    return gpu.mig_devices.empty() && std::ranges::any_of(gpu.sharing, [&gpu](const auto& each) {
             return each.strategy != "mps" && each.memory_limit_mib &&
                    each.memory_limit_mib < gpu.memory_mib;
           });
  };
  const auto withholds_all = [](const Condition& each) {
    return each.reason == Reason::kMemoryLimitNotEnforced && report::SpoilsAnswers(each);
  };
  const std::string strategies = doc::ToJson(node.settings.At("device-list-strategy").At("value"));
  return std::ranges::any_of(node.gpus, has_limit) &&
         std::ranges::none_of(node.conditions, withholds_all) &&
         (strategies.contains("envvar") || strategies.contains("volume-mounts") ||
          strategies.contains("driver-mounts"));
}

}  // namespace

GpuClasses ClassesFor(const std::set<std::string>& resources,
                      const std::vector<doc::Value>& classes) {
  GpuClasses found;
  for (const doc::Value& each : classes) {
    const std::string resource = each.At("spec").TextAt("extendedResourceName");
    if (doc::ToJson(each.At("spec").At("selectors")).contains(report::kDraDriver) &&
        (resource.empty() || resource == "nvidia.com/gpu" || resources.contains(resource))) {
      found[each.At("metadata").TextAt("name")] = resource;
    }
  }
  return found;
}

doc::Value WithoutUnreadVariables(doc::Value pod) {
  doc::Value* const spec = pod.Find("spec");
  doc::Value* const containers = spec != nullptr ? spec->Find("containers") : nullptr;
  if (containers == nullptr) return pod;
  for (doc::Value& container : containers->items()) {
    if (doc::Value* const env = container.Find("env"))
      *env = std::vector<doc::Value>(1, kube::ItemWith(*env, "name", kExporterReadsClaims));
  }
  return pod;
}

bool CheckNeedsClaims(std::string_view to, const MoveFacts& facts, WallTime now) {
  return to != kDraApiName && std::ranges::any_of(facts.pods, [now](const doc::Value& pod) {
           return IsLongInStarting(pod, now);
         });
}

MoveCheck CheckMove(std::string_view to, const MoveFacts& facts, const MoveSurroundings& around) {
  MoveCheck check;
  // What was begun must be finished or undone, even if the plugin is just restarting.
  if (IsMoving(facts.node) || NextMoveAction(to, facts).kind == MoveAction::Kind::kDone) {
    return check;
  }
  if (ConditionOf(facts.node, "Ready").TextAt("status") != "True") {
    check.obstacles.emplace_back("the node is not ready");
  }
  if (to == kDraApiName) {
    CheckVersion("API server", around.server_version, check.obstacles);
    CheckVersion("kubelet", facts.node.At("status").At("nodeInfo").TextAt("kubeletVersion"),
                 check.obstacles);
    if (around.gate_is_off) {
      check.obstacles.emplace_back(
          "pods that request nvidia.com/gpu need the kubelet's feature gate DRAExtendedResource. "
          "Next step: turn it on");
    }
  }
  if (!facts.plugin.report || !facts.plugin.api_change) {
    if (to != kDraApiName && facts.plugin.report && !facts.has_slices)
      return check;  // only the label
    check.obstacles.push_back(
        facts.plugin.report ? "its plugin has no agent, or is a version without DRA. Next step: "
                              "set dra.enabled=true in your values file, and upgrade the chart"
                            : facts.plugin.error);
    return check;
  }
  const report::NodeReport& node = *facts.plugin.report;
  const report::ApiChange& change = *facts.plugin.api_change;
  if (const report::ConditionReport* other = node.FindCondition(Reason::kOtherPlugin)) {
    check.obstacles.push_back(fmt::format("{}. Next step: {}", other->message, other->next_step));
  }

  const GpuPods pods = SortPods(facts.pods);
  if (to != kDraApiName) {
    check.losses.emplace_back("claims: a new pod that has one gets no GPU here");
    if (OnlyDraLimitsMemory(node)) {
      check.obstacles.emplace_back(
          "the device plugin could not enforce memoryLimit, and would withhold the shares. Next "
          "step: set deviceListStrategy to cdi-mounts, or remove memoryLimit");
    }
    if (const auto stuck = StuckPods(facts, around.now); !stuck.empty()) {
      check.warnings.push_back(
          "the move would wait, and the node would advertise no GPUs, until these pods start or "
          "are deleted: " +
          FirstOf(stuck));
    }
    if (pods.by_dra_name.empty()) return check;
    check.warnings.push_back(
        fmt::format("Kubernetes counts the GPUs of these pods twice until they terminate: {}. As "
                    "many free GPUs remain unused. And if the kubelet restarts while the plugin is "
                    "down, the kubelet can terminate newer GPU pods",
                    FirstOf(pods.by_dra_name)));
    return check;
  }
  check.obstacles.insert(check.obstacles.end(), change.obstacles.begin(), change.obstacles.end());
  CheckClasses(change.resources, around.device_classes, check.obstacles);
  AddLosses(node, around, check.losses);
  check.losses.insert(check.losses.end(), change.limits.begin(), change.limits.end());
  if (!pods.by_plugin.empty()) {
    check.warnings.push_back("these pods would not restart after a reboot of the node: " +
                             FirstOf(pods.by_plugin));
  }
  if (!pods.by_plugin_for_init.empty()) {
    check.warnings.push_back(
        "a restart of the kubelet would terminate these pods, because an init container had a "
        "GPU: " +
        FirstOf(pods.by_plugin_for_init));
  }
  WarnOfNeighbours(facts, around, check.warnings);
  return check;
}

}  // namespace ndp::kubectl
