#include "kubectl/top.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <deque>
#include <map>
#include <span>
#include <tuple>

#include "base/one_line.h"
#include "kubectl/plugin.h"
#include "kubectl/read.h"
#include "report/json.h"
#include "report/use.h"

namespace ndp::kubectl {
namespace {

// Only this many reports are in memory at a time.
constexpr std::size_t kTopNodesAtOnce = 20;

using NodesByError = std::map<std::string, std::vector<std::string>>;

struct PodUse {
  std::string name_space, name;
  std::string_view node;       // into the list of all nodes
  std::vector<unsigned> gpus;  // indices; empty if the plugin does not tell them
  bool partial = false;        // it has a share or a MIG device, whose use is not known
  unsigned idle_gpus = 0;
  report::UseReport use;  // the mean load, the highest temperature, and the sum of the others
  std::optional<std::uint64_t> memory_mib;
  std::optional<std::chrono::seconds> idle;  // the longest of their times, within the pod's life
};

// A sum is not known if one of its parts is not.
template <typename T>
void AddKnown(const std::optional<T>& part, std::optional<T>& sum) {
  sum = part && sum ? std::optional<T>(*part + *sum) : std::nullopt;
}

void AddGpusOfPod(const doc::Value& pod, const report::NodeReport& node, PodUse& out) {
  const auto life = report::Age(node, pod.At("status").TextAt("startTime"));
  report::UseReport sum{.load_percent = 0, .memory_used_mib = 0, .power_milliwatts = 0};
  std::optional<std::uint64_t> memory_mib = 0;
  for (const report::GpuReport& gpu : node.gpus) {
    if (!HoldsGpu(pod, gpu)) continue;
    out.gpus.push_back(gpu.index);
    out.partial = out.partial || !gpu.mig_devices.empty() || gpu.pods.size() > 1 ||
                  std::ranges::any_of(gpu.offered, [](const auto& ids) { return ids.second > 1; });
    const report::UseReport use = gpu.use.value_or(report::UseReport());
    AddKnown(use.load_percent, sum.load_percent);
    AddKnown(use.memory_used_mib, sum.memory_used_mib);
    AddKnown(use.power_milliwatts, sum.power_milliwatts);
    AddKnown(gpu.memory_mib, memory_mib);
    sum.temperature = std::max(sum.temperature, use.temperature);
    // If a shared GPU is idle, so is each share.
    if (const auto idle = report::Age(node, use.idle_since)) {
      ++out.idle_gpus;
      out.idle = std::max(out.idle, life ? std::min(idle, life) : idle);
    }
  }
  if (out.gpus.empty() || out.partial) return;
  if (sum.load_percent) *sum.load_percent /= static_cast<unsigned>(out.gpus.size());
  out.use = sum;
  out.memory_mib = memory_mib;
}

void ReadUsesOfNodes(Cluster& cluster, std::span<const std::string> nodes,
                     const std::string& name_space, std::deque<PodUse>& out, NodesByError& errors) {
  std::map<std::string, std::vector<doc::Value>> pods;  // by node
  Query query{.what = "pods", .paths = {}, .fields = kPodFields};
  for (const std::string& node : nodes) query.paths.push_back(PodsOfNode(node));
  query.each = [&](std::size_t i, const doc::Value& pod) {
    const bool wanted = name_space.empty() || pod.At("metadata").TextAt("namespace") == name_space;
    if (wanted && !HasEnded(pod) && !RequestOf(pod).empty()) pods[nodes[i]].push_back(pod);
  };
  const std::vector<kube::ApiResponse> lists = cluster.Read(query);
  std::vector<std::string> used;
  for (std::size_t i = 0; i < nodes.size(); ++i) {
    if (!lists[i].ok()) {
      errors["the pods cannot be read: " + lists[i].error].push_back(nodes[i]);
    } else if (pods.contains(nodes[i])) {
      used.push_back(nodes[i]);
    }
  }
  const std::vector<PluginStatus> plugins = ReadPlugins(cluster, used);
  const auto is_gpu = [](const auto& each) { return KindOf(each.first) == ResourceKind::kGpu; };
  const auto has_use = [](const report::GpuReport& gpu) { return gpu.use.has_value(); };
  for (std::size_t i = 0; i < used.size(); ++i) {
    const std::optional<report::NodeReport>& said = plugins[i].report;
    if (!said) {
      errors[plugins[i].error].push_back(used[i]);
    } else if (std::ranges::none_of(said->gpus, has_use)) {
      errors["the device plugin is older, or does not poll the GPUs now"].push_back(used[i]);
    }
    for (const doc::Value& pod : pods[used[i]]) {
      PodUse use{.name_space = pod.At("metadata").TextAt("namespace"),
                 .name = pod.At("metadata").TextAt("name"),
                 .node = *std::ranges::find(nodes, used[i])};
      if (said) AddGpusOfPod(pod, *said, use);
      if (!use.gpus.empty() || std::ranges::any_of(RequestOf(pod), is_gpu)) {
        out.push_back(std::move(use));
      }
    }
  }
}

Cells CellsOfPod(const PodUse& pod) {
  report::UseTexts texts = report::TextsOf(pod.use, pod.memory_mib, pod.idle);
  if (pod.idle && pod.idle_gpus < pod.gpus.size()) {
    texts.idle += fmt::format(" ({} of {})", pod.idle_gpus, pod.gpus.size());
  }
  const std::string name = OneLine(pod.name_space + "/" + pod.name);
  const std::string gpus =
      fmt::format("{}{}", pod.partial ? "part of " : "", fmt::join(pod.gpus, ","));
  return {name,       OneLine(pod.node), gpus,        texts.idle,
          texts.load, texts.memory,      texts.power, texts.temperature};
}

void PrintPodTable(const std::deque<PodUse>& pods, const Print& print) {
  const Cells heading = {"POD", "NODE", "GPU", "IDLE", "LOAD", "MEMORY", "POWER", "TEMP"};
  TableColumns columns{.sides = "<<<<<<<<"};
  columns.Fit(heading);
  for (const PodUse& pod : pods) columns.Fit(CellsOfPod(pod));
  print(columns.Line(heading));
  for (const PodUse& pod : pods) print(columns.Line(CellsOfPod(pod)));
}

doc::Value JsonOfPod(const PodUse& pod) {
  doc::Value json = doc::MapOf({{"namespace", pod.name_space},
                                {"name", pod.name},
                                {"node", pod.node},
                                {"gpus", std::vector<doc::Value>(pod.gpus.begin(), pod.gpus.end())},
                                {"partial", pod.partial},
                                {"use", report::ToJson(pod.use)}});
  if (pod.memory_mib) json.Set("memoryMiB", *pod.memory_mib);
  if (pod.idle) {
    json.Set("idleGpus", pod.idle_gpus);
    json.Set("idleSeconds", pod.idle->count());
  }
  return json;
}

}  // namespace

Result<std::vector<std::string>> PrintTop(Cluster& cluster, const std::string& name_space,
                                          bool json, const Print& print) {
  std::vector<std::string> nodes, unknown;
  NDP_TRY(ReadGpuNodes(cluster, [&nodes](const NodeGpus& node) { nodes.push_back(node.name); }));
  std::deque<PodUse> pods;
  NodesByError errors;
  for (std::size_t i = 0; i < nodes.size(); i += kTopNodesAtOnce) {
    const auto some = std::span(nodes).subspan(i, std::min(kTopNodesAtOnce, nodes.size() - i));
    ReadUsesOfNodes(cluster, some, name_space, pods, errors);
  }
  for (const auto& [error, names] : errors) {
    const std::string more = names.size() > 1 ? fmt::format(" and {} more", names.size() - 1) : "";
    unknown.push_back(fmt::format("the use of GPUs on {}{}: {}", names.front(), more, error));
  }
  std::ranges::sort(pods, {}, [](const PodUse& pod) {
    return std::tuple(pod.idle ? -pod.idle->count() : 1, pod.use.load_percent.value_or(~0U),
                      std::string_view(pod.name_space), std::string_view(pod.name));
  });
  if (json) {
    const auto item = [&pods](std::size_t i) { return JsonOfPod(pods[i]); };
    PrintJsonList("pods", pods.size(), item, unknown, print);
  } else if (pods.empty()) {
    print(unknown.empty() ? "No pod has a GPU.\n" : "No pod is known to have a GPU.\n");
  } else {
    PrintPodTable(pods, print);
  }
  return unknown;
}

}  // namespace ndp::kubectl
