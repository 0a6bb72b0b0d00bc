#include "kubectl/daemon_sets.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstddef>

#include "base/text.h"
#include "doc/value.h"
#include "kubectl/own_pods.h"
#include "kubectl/plugin.h"

namespace ndp::kubectl {
namespace {

std::string PodsOfDaemonSet(const doc::Value& set) {
  std::vector<std::string> labels;
  for (const doc::Value::Entry& each : set.At("spec").At("selector").At("matchLabels").entries()) {
    labels.push_back(fmt::format("{}={}", each.key, each.value.Text()));
  }
  return fmt::format("/api/v1/namespaces/{}/pods?limit=500&labelSelector={}",
                     UrlEscaped(set.At("metadata").TextAt("namespace")),
                     UrlEscaped(Join(labels, ",")));
}

PluginDaemonSet AsPluginDaemonSet(const doc::Value& set) {
  const auto count = [&set](const char* key) {
    return set.At("status").At(key).AsInt().value_or(0);
  };
  const auto desired = count("desiredNumberScheduled");
  return {.name_space = set.At("metadata").TextAt("namespace"),
          .name = set.At("metadata").TextAt("name"),
          .pods_path = PodsOfDaemonSet(set),
          .is_updated = count("updatedNumberScheduled") >= desired,
          .is_ready = count("numberReady") >= desired};
}

}  // namespace

DaemonSetSurvey ReadDaemonSetSurvey(Cluster& cluster) {
  DaemonSetSurvey survey{.may_request_gpus = false};
  const kube::ApiResponse listed = cluster.ForEach(
      "daemon sets", "/apis/apps/v1/daemonsets?limit=500",
      fmt::format("{{metadata: {{name, namespace}}, spec: {{selector, template: {}}}, status}}",
                  kPodFields),
      [&survey](const doc::Value& set) {
        const doc::Value& pod = set.At("spec").At("template");
        if (!RequestOf(pod).empty()) survey.may_request_gpus = true;
        if (IsPluginPod(pod)) survey.plugins.push_back(AsPluginDaemonSet(set));
      });
  if (!listed.ok()) survey.may_request_gpus = true;
  return survey;
}

void AddMissingPluginPods(Cluster& cluster, const PluginDaemonSet& set, Fleet& fleet) {
  if (set.is_updated && set.is_ready) return;
  std::vector<doc::Value> pods;
  cluster.ForEach(
      "pods", set.pods_path + "&fieldSelector=spec.nodeName%3D", kOwnPodFields,
      [&pods](const doc::Value& pod) {
        if (IsPluginPod(pod) && ConditionOf(pod, "PodScheduled").TextAt("status") == "False")
          pods.push_back(pod);
      });
  const std::vector<std::string> problems = ReadStartProblems(cluster, pods);
  for (std::size_t i = 0; i < pods.size(); ++i) {
    const auto node = std::ranges::find(fleet.nodes, TargetNodeOf(pods[i]), &NodeGpus::name);
    if (node == fleet.nodes.end()) continue;
    node->fault += fmt::format("{}the pod {} does not start: {}", node->fault.empty() ? "" : "; ",
                               pods[i].At("metadata").TextAt("name"), problems[i]);
  }
  if (set.is_updated) return;
  const std::string refusal = ReadCreateProblem(cluster, set.name_space, set.name);
  if (refusal.empty()) return;
  fleet.unknown.push_back(
      fmt::format("which nodes lack a new pod of {}/{}{}", set.name_space, set.name, refusal));
}

}  // namespace ndp::kubectl
