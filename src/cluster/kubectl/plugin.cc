#include "kubectl/plugin.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <set>
#include <tuple>

#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "report/advice.h"
#include "report/json.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kPluginPodFields =
    "{metadata: {name, namespace, deletionTimestamp}, spec: {containers: {name, ports}, volumes: "
    "{hostPath}}, "
    "status: {phase, conditions: {type, status}}}";

// A tenant can give a pod any name, label and owner. But Pod Security forbids a hostPath, and a
// tenant who may use one controls the node anyway.
bool HasPluginDirectory(const doc::Value& pod) {
  return std::ranges::any_of(pod.At("spec").At("volumes").items(), [](const doc::Value& volume) {
    const std::string path = volume.At("hostPath").TextAt("path");
    return path.ends_with("/device-plugins") || path.ends_with("/device-plugins/");
  });
}

// It has one name in the charts, and another one with the GPU Operator.
bool IsPluginContainer(const doc::Value& container) {
  const std::string name = container.TextAt("name");
  return name == "nvidia-device-plugin-ctr" || name == "nvidia-device-plugin";
}

// The address of a pod that has ended may belong to another pod now.
std::optional<PluginPod> AsPlugin(const doc::Value& pod) {
  if (!HasPluginDirectory(pod) || HasEnded(pod)) return std::nullopt;
  for (const doc::Value& container : pod.At("spec").At("containers").items()) {
    if (!IsPluginContainer(container)) continue;
    const auto& ports = container.At("ports").items();
    return PluginPod{.name_space = pod.At("metadata").TextAt("namespace"),
                     .name = pod.At("metadata").TextAt("name"),
                     .port = ports.empty() ? "9440" : ports.front().TextAt("containerPort"),
                     .ready = ConditionOf(pod, "Ready").TextAt("status") == "True",
                     .container = container.TextAt("name"),
                     .declares_port = !ports.empty(),
                     .pending = pod.At("status").TextAt("phase") == "Pending",
                     .deleted = !pod.At("metadata").At("deletionTimestamp").is_null()};
  }
  return std::nullopt;
}

Result<report::NodeReport> ReportIn(kube::ApiResponse answer) {
  if (!answer.ok()) return Error(Code::kUnavailable, answer.error);
  return report::FromPartialJson(std::move(answer.body));
}

std::string StatusPath(const PluginPod& pod) {
  return fmt::format("/api/v1/namespaces/{}/pods/{}:{}/proxy/status.json",
                     UrlEscaped(pod.name_space), UrlEscaped(pod.name), UrlEscaped(pod.port));
}

// In a rollout that has stopped, the old pod serves, and only the new one knows why.
void ReadStandby(Cluster& cluster, const std::vector<std::pair<PluginPod, PluginStatus*>>& pods) {
  if (pods.empty()) return;
  Query reports{.what = "the status of new device plugins", .paths = {}, .quick = true};
  for (const auto& [pod, plugin] : pods) reports.paths.push_back(StatusPath(pod));
  std::vector<kube::ApiResponse> answers = cluster.Read(reports);
  for (std::size_t i = 0; i < pods.size(); ++i) {
    const auto list = ReportIn(std::move(answers[i])).value_or({}).device_list;
    if (!list || list->standby.empty()) continue;
    pods[i].second->standby =
        fmt::format("the new pod {} does not take over: {}", pods[i].first.name, list->standby);
  }
}

}  // namespace

bool IsPluginPod(const doc::Value& pod) {
  return HasPluginDirectory(pod) &&
         std::ranges::any_of(pod.At("spec").At("containers").items(), IsPluginContainer);
}

std::string PodsOfNode(const std::string& node) {
  return "/api/v1/pods?resourceVersion=0&fieldSelector=spec.nodeName%3D" + UrlEscaped(node);
}

Result<PluginPod> FindPluginPod(Cluster& cluster, const std::string& node,
                                const std::string& name_space) {
  std::string path = PodsOfNode(node);
  if (!name_space.empty()) path.insert(path.find("/pods"), "/namespaces/" + UrlEscaped(name_space));
  std::vector<PluginPod> pods;
  const kube::ApiResponse listed =
      cluster.ForEach("pods", path, kPluginPodFields, [&](const doc::Value& object) {
        if (auto pod = AsPlugin(object)) pods.push_back(*std::move(pod));
      });
  if (!listed.ok()) {
    return Error(
        Code::kUnavailable,
        fmt::format(
            "cannot read the pods of node {}: {}{}", node, listed.error,
            listed.status == 403 && name_space.empty() ? "; name ndp's namespace with -n" : ""));
  }
  if (pods.empty()) {
    return Error(
        Code::kNotFound,
        fmt::format("no ndp pod runs on a node \"{}\"{}; `kubectl ndp` lists the GPU nodes", node,
                    name_space.empty() ? "" : " in this namespace"));
  }
  // There are two during an upgrade, and during a migration one of them is NVIDIA's.
  return std::ranges::max(pods, {}, [](const PluginPod& pod) {
    return std::tuple(!pod.pending, pod.declares_port, !pod.deleted, pod.ready);
  });
}

std::vector<PluginStatus> ReadPlugins(Cluster& cluster, const std::vector<std::string>& nodes) {
  std::vector<std::optional<PluginPod>> pods(nodes.size()), unready(nodes.size());
  Query lists{.what = "pods", .paths = {}, .fields = kPluginPodFields};
  for (const std::string& node : nodes) lists.paths.push_back(PodsOfNode(node));
  lists.each = [&pods, &unready](std::size_t i, const doc::Value& object) {
    // During an upgrade there are two.
    auto pod = AsPlugin(object);
    if (pod && !pod->ready && !pod->pending) unready[i] = pod;
    if (pod && !(pods[i] && pods[i]->ready)) pods[i] = std::move(pod);
  };
  const std::vector<kube::ApiResponse> listed = cluster.Read(lists);

  std::vector<PluginStatus> plugins(nodes.size());
  Query reports{.what = "the status of device plugins", .paths = {}, .quick = true};
  std::vector<std::size_t> asked;
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    if (!listed[i].ok()) {
      plugins[i].error = "the pods of the node cannot be read: " + listed[i].error;
    } else if (!pods[i]) {
      plugins[i].error =
          "no device plugin runs in a pod on the node; ndp.service also needs such a pod to "
          "show its status";
      plugins[i].absent = true;
    } else {
      reports.paths.push_back(StatusPath(*pods[i]));
      asked.push_back(i);
    }
  }
  std::vector<kube::ApiResponse> answers = cluster.Read(reports);
  for (std::size_t i = 0; i < asked.size(); ++i) {
    PluginStatus& plugin = plugins[asked[i]];
    const PluginPod& pod = *pods[asked[i]];
    const bool refused = answers[i].status == 401 || answers[i].status == 403;
    plugin.api_change = report::ApiChangeIn(answers[i].body);
    if (auto read = ReportIn(std::move(answers[i])); read.ok()) {
      plugin.report = *std::move(read);
      for (report::ConditionReport& each : plugin.report->conditions) {
        each.next_step = report::WithKubectlCommands(each.next_step, nodes[asked[i]]);
      }
    } else if (pod.ready) {
      plugin.error = "the device plugin does not show its status: " + read.error().message();
      if (!pod.declares_port && !refused) {
        plugin.error += fmt::format(
            ". If it is ndp, run `kubectl ndp node {} status`; docs/install.md says "
            "how to open its status port",
            nodes[asked[i]]);
      }
    } else {
      plugin.error = fmt::format("the device plugin is not ready; see `kubectl {} -n {} {}`",
                                 pod.pending ? "describe pod" : "logs", pod.name_space, pod.name);
      plugin.absent = true;
    }
  }
  std::vector<std::pair<PluginPod, PluginStatus*>> second_pods;
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    const std::optional<PluginPod>&first = pods[i], &second = unready[i];
    if (first && second && first->name != second->name)
      second_pods.emplace_back(*second, &plugins[i]);
  }
  ReadStandby(cluster, second_pods);
  return plugins;
}

std::vector<std::string> FaultTexts(const report::NodeReport& report,
                                    const std::optional<std::string>& pod_uid) {
  std::vector<const report::ConditionReport*> faults;
  for (const report::ConditionReport& each : report.conditions) {
    if (!each.is_fault() || (pod_uid && std::ranges::count(each.pods, *pod_uid) == 0)) continue;
    faults.push_back(&each);
  }
  // A node's line shows only the first, and "unfence" is not the next step for a broken GPU.
  std::ranges::stable_sort(faults, {}, [](const report::ConditionReport* each) {
    return std::tuple(each->reason == Reason::kFenced, each->remedy == Remedy::kWait,
                      -static_cast<int>(each->remedy));
  });
  std::vector<std::string> texts;
  std::map<std::string, std::set<unsigned>> gpus;
  for (const report::ConditionReport* fault : faults) {
    const std::string text =
        fault->message + (fault->next_step.empty() ? "" : ". Next step: " + fault->next_step);
    if (gpus.try_emplace(text).second) texts.push_back(text);
    if (fault->index) gpus[text].insert(*fault->index);
  }
  for (std::string& text : texts) {
    if (!gpus[text].empty()) text = fmt::format("GPU {}: {}", fmt::join(gpus[text], ", "), text);
  }
  return texts;
}

}  // namespace ndp::kubectl
