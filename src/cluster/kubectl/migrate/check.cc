#include "kubectl/migrate/check.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstddef>
#include <map>
#include <utility>
#include <vector>

#include "args/program.h"
#include "base/one_line.h"
#include "base/text.h"
#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/migrate/migrate_commands.h"
#include "kubectl/own_pods.h"
#include "report/answer_rules.h"
#include "report/json.h"

namespace ndp::kubectl {

// A pod is ready also if all its devices are Unhealthy, and the node's status may still be that of
// the old plugin. So only the pod's report can tell.
std::string WhyItCannotServe(const report::NodeReport& node, const CheckOptions& options) {
  if (!node.driver.open) return "it cannot use the driver: " + node.driver.error;
  if (options.before_takeover && !node.uses_dra) {
    for (const Reason::Id reason : {Reason::kDraUnavailable, Reason::kNoCdiInRuntime}) {
      if (const auto* found = node.FindCondition(reason)) return found->message;
    }
    return "it does not use DRA yet";
  }
  const auto lack = std::ranges::find_if(node.conditions, report::SpoilsAnswers);
  if (lack != node.conditions.end()) return lack->message;
  if (const auto* found = node.FindCondition(Reason::kSlicesNotPublished)) return found->message;
  const auto ends_with_old_plugin = [&options](const Reason& reason) {
    return (options.before_takeover &&
            (reason == Reason::kOtherPlugin || reason == Reason::kHeldByPod)) ||
           (options.before_mps && reason == Reason::kMpsNotReady);
  };
  std::vector<const report::ConditionReport*> obstacles;
  for (const report::ConditionReport& each : node.conditions) {
    if (each.blocks && !ends_with_old_plugin(each.reason)) obstacles.push_back(&each);
  }
  // Healthy devices of one resource do not help the pods that ask for another.
  for (const report::ResourceReport& resource : node.resources) {
    if (resource.healthy > 0) continue;
    for (const report::ConditionReport* each : obstacles) {
      if (each->reason != Reason::kHeldByPod && resource.unhealthy.contains(each->reason.name()))
        return fmt::format("it advertises no {}: {}", resource.name, each->message);
    }
  }
  const auto is_clear = [&obstacles](const report::GpuReport& gpu) {
    return gpu.present && gpu.excluded.empty() &&
           std::ranges::none_of(obstacles, [&gpu](const report::ConditionReport* each) {
             return each->target.gpu.empty() || each->target.gpu == gpu.uuid;
           });
  };
  const bool waits = std::ranges::any_of(
      node.conditions, [&](const auto& each) { return ends_with_old_plugin(each.reason); });
  if (std::ranges::any_of(node.resources, [](const auto& each) { return each.healthy > 0; }) ||
      (waits && std::ranges::any_of(node.gpus, is_clear))) {
    return "";
  }
  return obstacles.empty() ? "it advertises no GPU" : obstacles.front()->message;
}

void CheckOptions::AddTo(args::Arguments& command) {
  command.Required("RELEASE", release, "the name of ndp's Helm release");
  command.Option("--nodes", nodes_text, "how many nodes must be able to serve [all with a pod]");
  command.Flag("--before-takeover", before_takeover,
               "pass even if NVIDIA's DRA driver still has the GPUs");
  command.Flag("--before-mps", before_mps, "pass even if devices still wait for ndp's MPS pods");
}

Status CheckOptions::Check() {
  if (!IsDns1123Subdomain(release)) {
    return Error(Code::kInvalidArgument,
                 fmt::format("\"{}\" is not the name of a Helm release", OneLine(release)));
  }
  if (nodes_text.empty()) return {};
  const auto number = ParseUnsigned(nodes_text);
  if (!number) return Error(Code::kInvalidArgument, "--nodes is not a number; expected e.g. 12");
  nodes = *number;
  return {};
}

Result<int> CheckRelease(Cluster& cluster, const std::string& name_space,
                         const CheckOptions& options, const Print& print) {
  const std::string pods = fmt::format("/api/v1/namespaces/{}/pods", UrlEscaped(name_space));
  Query reports{.what = "the status of ndp's pods", .paths = {}, .quick = true};
  std::vector<std::string> node_names, port_names;
  std::vector<doc::Value> unready;
  const auto add = [&](const doc::Value& pod) {
    if (HasEnded(pod) || !pod.At("metadata").At("deletionTimestamp").is_null()) return;
    for (const doc::Value& container : pod.At("spec").At("containers").items()) {
      const auto& ports = container.At("ports").items();
      if (container.TextAt("name") != "nvidia-device-plugin-ctr") continue;
      port_names.push_back(ports.empty() ? "9440" : ports.front().TextAt("containerPort"));
      reports.paths.push_back(fmt::format("{}/{}:{}/proxy/status.json", pods,
                                          UrlEscaped(pod.At("metadata").TextAt("name")),
                                          UrlEscaped(port_names.back())));
      node_names.push_back(TargetNodeOf(pod));
      if (ConditionOf(pod, "Ready").TextAt("status") != "True") unready.push_back(pod);
    }
  };
  const kube::ApiResponse listed = cluster.ForEach(
      "pods",
      fmt::format("{}?limit=500&labelSelector={}", pods,
                  UrlEscaped(fmt::format("{}={}", kInstanceLabel, options.release))),
      kOwnPodFields, add);
  if (!listed.ok()) return Error(Code::kUnavailable, "cannot read the pods: " + listed.error);
  if (node_names.empty()) {
    const std::string cause = ReadCreateProblem(cluster, name_space, options.release);
    print(Printable(fmt::format("the release {} has no plugin pod in the namespace {}{}",
                                options.release, name_space,
                                cause.empty() ? "; compare the name and -n with `helm list -A`, "
                                                "and check that the release selects a node"
                                              : cause)) +
          "\n");
    if (options.nodes == 0) return args::kFailed;
  }

  std::map<std::string, std::string> obstacles;  // by node, which has two pods in an upgrade
  std::size_t i = 0;
  for (kube::ApiResponse& answer : cluster.Read(reports)) {
    const std::string& port = port_names[i];
    std::string& obstacle = obstacles[node_names[i++]];
    if (!obstacle.empty()) continue;
    if (!answer.ok()) {
      obstacle = "its pod does not show its status: " + StatusPortError(answer, port);
      continue;
    }
    const auto node = report::FromPartialJson(std::move(answer.body));
    obstacle = node.ok() ? WhyItCannotServe(*node, options) : node.error().message();
  }
  const std::vector<std::string> problems = ReadStartProblems(cluster, unready);
  for (std::size_t k = 0; k < unready.size(); ++k) {
    std::string& obstacle = obstacles[TargetNodeOf(unready[k])];
    // No pod is ready while it waits for NVIDIA's DRA driver to go.
    if (options.before_takeover && obstacle.empty()) continue;
    if (!problems[k].empty()) obstacle = "its pod does not start: " + problems[k];
    if (obstacle.empty()) obstacle = "its pod is not ready; `kubectl describe pod` says why";
  }
  std::uint64_t able = 0;
  for (const auto& [node, obstacle] : obstacles) {
    if (obstacle.empty()) {
      ++able;
    } else {
      print(Printable(fmt::format("{}: {}", node, obstacle)) + "\n");
    }
  }
  const std::uint64_t wanted =
      std::max<std::uint64_t>(options.nodes_text.empty() ? obstacles.size() : options.nodes, 1);
  print(fmt::format("ndp {} on {} of {} nodes\n",
                    options.before_takeover ? "can take over" : "advertises GPUs", able, wanted));
  return able >= wanted ? args::kOk : args::kFailed;
}

}  // namespace ndp::kubectl
