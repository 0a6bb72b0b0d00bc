#include "kubectl/plugin.h"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <tuple>

#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/own_pods.h"
#include "report/advice.h"
#include "report/awaited_pods.h"
#include "report/json.h"

namespace ndp::kubectl {
namespace {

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
  auto read = report::FromPartialJson(std::move(answer.body));
  if (read.ok() && read->observer) return Error(Code::kUnavailable, "its pod runs `ndp observe`");
  return read;
}

std::string StatusPath(const PluginPod& pod) {
  return fmt::format("/api/v1/namespaces/{}/pods/{}:{}/proxy/status.json",
                     UrlEscaped(pod.name_space), UrlEscaped(pod.name), UrlEscaped(pod.port));
}

// Empty if the old pod is already terminating. `pods` has ndp's pods before NVIDIA's.
std::string DeleteOldPodClause(const std::vector<PluginPod>& pods, const PluginPod& new_pod) {
  const auto old = std::ranges::find_if(pods, [&](const auto& each) { return &each != &new_pod; });
  if (old == pods.end() || old->deleted || old->pending) return "";
  return report::DeletePodsClause(std::vector{old->name_space + "/" + old->name});
}

// Releases up to 0.9 name the pod of a conflict only in the message.
std::string PodOfOlderConflict(std::string_view message) {
  const auto end = message.find(" cannot use all its devices");
  if (end == std::string_view::npos) return "";
  const std::string_view subject = message.substr(0, end);
  return std::string(subject.substr(subject.rfind(' ') + 1));
}

// `pod` is one of `pods`.
void TakeAnswer(kube::ApiResponse answer, const PluginPod& pod, const std::vector<PluginPod>& pods,
                const std::string& node, PluginStatus& plugin) {
  const bool refused = answer.status == 401 || answer.status == 403;
  const bool unreachable = IsPortUnreachable(answer);
  answer.error = StatusPortError(answer, pod.port);
  auto api_change = report::ApiChangeIn(answer.body);
  auto read = ReportIn(std::move(answer));
  if (read.ok() && !pod.ready && read->device_list && !read->device_list->standby.empty()) {
    plugin.standby =
        fmt::format("the new pod {} does not take over: {}", pod.name, read->device_list->standby);
  }
  if (read.ok() && read->device_list && !read->device_list->stops_rollout.empty()) {
    plugin.standby = fmt::format("the new pod {} is not ready: {}{}", pod.name,
                                 read->device_list->stops_rollout, DeleteOldPodClause(pods, pod));
  }
  // A second pod speaks for the node only if it serves.
  const bool is_second = plugin.report || !plugin.error.empty();
  if (is_second && !(read.ok() && pod.ready)) return;
  if (read.ok()) {
    plugin.error.clear();
    plugin.api_change = std::move(api_change);
    plugin.report = *std::move(read);
    plugin.report->node_name = node;  // the plugin may know only its host name
    for (report::ConditionReport& each : plugin.report->conditions) {
      each.next_step = report::WithKubectlCommands(each.next_step, node);
      if (each.reason == Reason::kResourcesConflict && each.pod.empty())
        each.pod = PodOfOlderConflict(each.message);
    }
  } else if (pod.ready) {
    plugin.error = "the device plugin does not show its status: " + read.error().message();
    plugin.unreachable = unreachable && pod.declares_port;
    if (!pod.declares_port && !refused) {
      plugin.error += fmt::format(
          ". If it is ndp, run `kubectl ndp node {} status`; docs/install.md says "
          "how to open its status port",
          node);
    }
  } else if (!pod.start_problem.empty()) {
    plugin.error = "the device plugin does not start: " + pod.start_problem;
  } else {
    plugin.error = fmt::format("the device plugin is not ready; see `kubectl {} -n {} {}`",
                               pod.pending ? "describe pod" : "logs", pod.name_space, pod.name);
  }
}

// Null if the first pod's answer is enough. In a rollout that has stopped, the old pod serves, and
// only the new one knows why. And only an answer shows whether a pod without the port is ndp's.
const PluginPod* SecondToAsk(const std::vector<PluginPod>& pods, const PluginStatus& plugin) {
  for (std::size_t i = 1; i < pods.size(); ++i) {
    const bool may_serve = !pods.front().ready || (!plugin.report && !pods.front().declares_port);
    if (!pods[i].pending && (!pods[i].ready || may_serve)) return &pods[i];
  }
  return nullptr;
}

// A node can look healthy although its new pod does not start, because the old pod serves.
void NoteStuckPod(const std::vector<PluginPod>& pods, PluginStatus& plugin) {
  for (const PluginPod& pod : pods) {
    if (pod.start_problem.empty() || !plugin.standby.empty()) continue;
    plugin.standby = fmt::format("the pod {} does not start: {}", pod.name, pod.start_problem);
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
      cluster.ForEach("pods", path, kOwnPodFields, [&](const doc::Value& object) {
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
  std::vector<std::vector<PluginPod>> pods(nodes.size());
  Query lists{.what = "pods", .paths = {}, .fields = kOwnPodFields};
  for (const std::string& node : nodes) lists.paths.push_back(PodsOfNode(node));
  std::vector<doc::Value> unready;
  std::vector<std::pair<std::size_t, std::size_t>> places;  // of these in `pods`
  lists.each = [&](std::size_t i, const doc::Value& object) {
    auto pod = AsPlugin(object);
    if (!pod) return;
    if (!pod->ready && !pod->deleted) {
      unready.push_back(object);
      places.emplace_back(i, pods[i].size());
    }
    pods[i].push_back(*std::move(pod));
  };
  const std::vector<kube::ApiResponse> listed = cluster.Read(lists);
  const std::vector<std::string> problems = ReadStartProblems(cluster, unready);
  for (std::size_t i = 0; i < places.size(); ++i) {
    pods[places[i].first][places[i].second].start_problem = problems[i];
  }

  std::vector<PluginStatus> plugins(nodes.size());
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    if (!listed[i].ok()) {
      pods[i].clear();
      plugins[i].error = "the pods of the node cannot be read: " + listed[i].error;
    } else if (pods[i].empty()) {
      plugins[i].has_no_pod = true;
      plugins[i].error =
          fmt::format("no device plugin runs in a pod on the node{}", kServiceNeedsPod);
    }
    // ndp's pod comes before NVIDIA's, and during an upgrade the one that serves comes first.
    std::ranges::stable_sort(pods[i], std::greater(), [](const PluginPod& pod) {
      return std::tuple(!pod.pending, pod.declares_port, pod.ready, !pod.deleted);
    });
  }
  for (const bool is_first : {true, false}) {
    Query reports{.what = "the status of device plugins", .paths = {}, .quick = true};
    std::vector<std::pair<std::size_t, const PluginPod*>> asked;
    for (std::size_t i = 0; i < nodes.size(); ++i) {
      if (pods[i].empty()) continue;
      const PluginPod* const pod = is_first ? &pods[i].front() : SecondToAsk(pods[i], plugins[i]);
      if (pod == nullptr) continue;
      reports.paths.push_back(StatusPath(*pod));
      asked.emplace_back(i, pod);
    }
    if (asked.empty()) break;
    std::size_t next = 0;
    for (kube::ApiResponse& answer : cluster.Read(reports)) {
      const auto [i, pod] = asked[next++];
      TakeAnswer(std::move(answer), *pod, pods[i], nodes[i], plugins[i]);
    }
  }
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    NoteStuckPod(pods[i], plugins[i]);
    plugins[i].absent =
        listed[i].ok() && !plugins[i].report && std::ranges::none_of(pods[i], &PluginPod::ready);
  }
  return plugins;
}

}  // namespace ndp::kubectl
