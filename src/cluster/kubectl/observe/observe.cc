#include "kubectl/observe/observe.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "args/program.h"
#include "base/one_line.h"
#include "base/text.h"
#include "kube/object.h"
#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/observe/compare.h"
#include "report/advice_text.h"
#include "report/json.h"

namespace ndp::kubectl {
namespace {

// As in deploy/ndp-observe.yaml.
constexpr std::string_view kObserverName = "ndp-observe";
constexpr std::string_view kObserveLabel = "nvidia.com/ndp.observe";
constexpr std::string_view kAgreementNames[] = {"disagree", "unknown", "partly observed", "agree"};

struct ObservedNode {
  std::string name;
  AdvertisedDevices advertised;
  std::optional<report::NodeReport> report;
  ObserverComparison comparison;
  std::string why;

  std::string result() const {
    return std::string(kAgreementNames[std::to_underlying(comparison.agreement)]);
  }
};

AdvertisedDevices AdvertisedBy(const doc::Value& node) {
  const NodeGpus gpus(node);
  AdvertisedDevices sum;
  for (const auto& [name, counts] : gpus.resources) {
    const bool is_gpu = KindOf(name) == ResourceKind::kGpu || gpus.LabelsConfirm(name);
    if (!is_gpu || counts.capacity == 0) continue;
    sum.capacity += counts.capacity;
    sum.allocatable += counts.allocatable;
    ++sum.resources;
  }
  return sum;
}

const doc::Value& ObserverContainer(const doc::Value& pod) {
  return kube::ItemWith(pod.At("spec").At("containers"), "name", kObserverName);
}

// By the name of their node.
Result<std::map<std::string, doc::Value>> ReadObserverPods(Cluster& cluster,
                                                           const std::string& list) {
  std::map<std::string, doc::Value> pods;
  const kube::ApiResponse listed = cluster.ForEach(
      "pods",
      fmt::format("{}?limit=500&labelSelector=app.kubernetes.io%2Fname%3D{}", list, kObserverName),
      "{metadata: {name, deletionTimestamp}, spec: {nodeName, containers: {name, ports}}, "
      "status: {phase}}",
      [&pods](const doc::Value& pod) {
        // The address of a terminated pod may belong to another pod now.
        if (HasEnded(pod) || !pod.At("metadata").At("deletionTimestamp").is_null()) return;
        if (!ObserverContainer(pod).is_null()) pods[pod.At("spec").TextAt("nodeName")] = pod;
      });
  if (!listed.ok()) return Error(Code::kUnavailable, "cannot read the pods: " + listed.error);
  return pods;
}

Result<report::NodeReport> ObserverReportIn(const kube::ApiResponse& answer) {
  if (!answer.ok()) return Error(Code::kUnavailable, answer.error);
  NDP_TRY(report::NodeReport observed, report::FromJson(answer.body));
  if (!observed.observer) return Error(Code::kInvalidArgument, "it does not run `ndp observe`");
  std::ranges::stable_sort(observed.conditions, {}, &report::ConditionReport::index);
  return observed;
}

Result<std::vector<ObservedNode>> ReadObservedNodes(Cluster& cluster,
                                                    const std::string& name_space) {
  const std::string list = fmt::format("/api/v1/namespaces/{}/pods", UrlEscaped(name_space));
  NDP_TRY(const auto pods, ReadObserverPods(cluster, list));
  std::vector<ObservedNode> nodes;
  Query reports{.what = "the status of observers", .paths = {}, .quick = true};
  const auto add = [&](const doc::Value& node) {
    const std::string name = node.At("metadata").TextAt("name");
    if (pods.contains(name)) {
      const doc::Value& pod = pods.at(name);
      const doc::Value& port = kube::ItemWith(ObserverContainer(pod).At("ports"), "name", "http");
      reports.paths.push_back(fmt::format("{}/{}:{}/proxy/status.json", list,
                                          UrlEscaped(pod.At("metadata").TextAt("name")),
                                          port.At("containerPort").AsInt().value_or(9440)));
    } else if (node.At("metadata").At("labels").TextAt(kObserveLabel) != "true") {
      return;
    }
    nodes.push_back({.name = name, .advertised = AdvertisedBy(node)});
  };
  const kube::ApiResponse listed =
      cluster.ForEach("nodes", "/api/v1/nodes?limit=500",
                      "{metadata: {name, labels: {'nvidia.com/*'}}, status: {capacity: "
                      "{'nvidia.com/*'}, allocatable: {'nvidia.com/*'}}}",
                      add);
  if (!listed.ok()) return Error(Code::kUnavailable, "cannot read the nodes: " + listed.error);
  if (reports.paths.empty() && !nodes.empty()) {
    return Error(
        Code::kNotFound,
        fmt::format("no observer runs in the namespace {0}, although a node has its label: check "
                    "the namespace, and run `kubectl -n {0} describe daemonset ndp-observe`",
                    name_space));
  }
  if (reports.paths.empty()) {
    return Error(Code::kNotFound,
                 fmt::format("no observer runs in the namespace {}: apply ndp-observe.yaml there, "
                             "and label a node {}=true (docs/observe.md)",
                             name_space, kObserveLabel));
  }
  const std::vector<kube::ApiResponse> answers = cluster.Read(reports);
  auto answer = answers.begin();
  for (ObservedNode& node : nodes) {
    if (!pods.contains(node.name)) {
      node.why = fmt::format(
          "the node has the label but no observer; run `kubectl -n {} describe daemonset {}`",
          name_space, kObserverName);
      continue;
    }
    auto observed = ObserverReportIn(*answer++);
    if (!observed.ok()) {
      const doc::Value& pod = pods.at(node.name);
      const bool pending = pod.At("status").TextAt("phase") == "Pending";
      node.why = fmt::format("cannot read the observer: {}; run `kubectl -n {} describe pod {}`",
                             pending ? "its pod has not started" : observed.error().message(),
                             name_space, pod.At("metadata").TextAt("name"));
      continue;
    }
    node.comparison = CompareWithPlugin(*observed, node.advertised);
    node.why = node.comparison.why;
    node.report = *std::move(observed);
  }
  std::ranges::sort(nodes, {}, [](const ObservedNode& node) {
    return std::pair(node.comparison.agreement, std::string_view(node.name));
  });
  return nodes;
}

std::string ObservedEffect(const Condition& condition) {
  if (condition.blocks) return "would withhold";
  if (condition.reason == Reason::kDriverUnavailable) return "not observed";
  return condition.reason == Reason::kPartlyObserved ? "partly observed" : "would warn";
}

// GPUs with the same finding share a line.
std::string ObservedFindingsText(const report::NodeReport& observed, std::size_t width) {
  std::vector<std::pair<const Condition*, std::vector<std::string>>> findings;
  for (const report::ConditionReport& each : observed.conditions) {
    auto same = std::ranges::find_if(findings, [&each](const auto& other) {
      return other.first->message == each.message && other.first->next_step == each.next_step &&
             other.first->blocks == each.blocks;
    });
    if (same == findings.end()) same = findings.insert(same, {&each, {}});
    const std::string gpu = each.index ? fmt::to_string(*each.index) : each.target.gpu;
    if (!gpu.empty() && std::ranges::count(same->second, gpu) == 0) same->second.push_back(gpu);
  }
  std::string text;
  for (auto at = findings.begin(); at != findings.end(); ++at) {
    const auto& [condition, gpus] = *at;
    text += Wrap(fmt::format("  {}: {}: {}", gpus.empty() ? "All GPUs" : "GPU " + Join(gpus, ", "),
                             ObservedEffect(*condition), condition->message),
                 4, width);
    if (at + 1 != findings.end() && at[1].first->next_step == condition->next_step) continue;
    text += report::WrapStep("    Next step: " + condition->next_step, 4, width);
  }
  // These often explain why the other plugin withholds a GPU.
  for (const report::GpuReport& gpu : observed.gpus) {
    for (const report::XidReport& xid : gpu.recent_xids) {
      text += Wrap(
          fmt::format("  GPU {}: not a fault for ndp: XID {}: {}", gpu.index, xid.xid, xid.meaning),
          4, width);
    }
  }
  return text;
}

void PrintObservedNodes(const std::vector<ObservedNode>& nodes, std::size_t width,
                        const Print& print) {
  const auto rows = [&nodes](const TakeRow& take) {
    for (const ObservedNode& node : nodes) {
      const ObserverComparison& counts = node.comparison;
      const auto known = [&](std::int64_t n) { return counts.gpus > 0 ? fmt::to_string(n) : ""; };
      take({node.name, fmt::to_string(node.advertised.capacity),
            fmt::to_string(node.advertised.allocatable), known(counts.gpus), known(counts.withheld),
            known(counts.warned), node.result()});
    }
  };
  PrintTable({"NODE", "CAPACITY", "ALLOCATABLE", "GPUS", "WITHHOLD", "WARN", "RESULT"}, rows,
             {.width = width, .may_wrap = {0}}, print);
  for (const ObservedNode& node : nodes) {
    if (node.why.empty() && node.report->conditions.empty()) continue;
    const std::string why = node.why.empty() ? node.result() : node.why;
    print("\n" + report::WrapAdvice(fmt::format("{}: {}", node.name, why), 2, width));
    if (node.report) print(ObservedFindingsText(*node.report, width));
  }
}

doc::Value ObservedNodeJson(const ObservedNode& node) {
  doc::Value json = doc::MapOf({{"name", node.name},
                                {"capacity", node.advertised.capacity},
                                {"allocatable", node.advertised.allocatable},
                                {"result", node.result()},
                                {"why", node.why}});
  if (!node.report) return json;
  json.Set("gpus", node.comparison.gpus);
  json.Set("withhold", node.comparison.withheld);
  json.Set("warn", node.comparison.warned);
  json.Set("partlyObserved", node.comparison.partly_observed);
  json.Set("report", report::ToJson(*node.report));
  return json;
}

}  // namespace

Result<int> ShowObservers(Cluster& cluster, const std::string& name_space, bool json,
                          std::size_t width, const Print& print) {
  NDP_TRY(const std::vector<ObservedNode> nodes, ReadObservedNodes(cluster, name_space));
  if (json) {
    const auto item = [&nodes](std::size_t i) { return ObservedNodeJson(nodes[i]); };
    PrintJsonLists({{"nodes", nodes.size(), item}}, {},
                   [&print](std::string_view text) { print(EscapeJsonControls(text)); });
  } else {
    PrintObservedNodes(nodes, width, print);
  }
  return args::kOk;
}

}  // namespace ndp::kubectl
