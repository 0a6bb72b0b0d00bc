#include "kubectl/top/top.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdio>
#include <deque>
#include <map>
#include <memory_resource>
#include <set>
#include <span>
#include <tuple>

#include "base/one_line.h"
#include "base/quantity.h"
#include "kubectl/node_view.h"
#include "kubectl/plugin.h"
#include "kubectl/read.h"
#include "kubectl/top/top_memory.h"
#include "report/json.h"
#include "report/use.h"

namespace ndp::kubectl {
namespace {

// Only this many reports are in memory at a time. In the largest clusters, the pods need the room.
std::size_t TopNodesAtOnce(std::size_t gpu_nodes) { return gpu_nodes > 2500 ? 10 : 20; }

using NodesByError = std::map<std::string, std::vector<std::string>>;

// Which GPUs of its node a pod has.
struct PodGpus {
  std::vector<unsigned> indices;  // empty if the plugin does not tell them
  bool partial = false;           // it has a share or a MIG device
  unsigned idle_gpus = 0;
  std::optional<std::uint64_t> memory_mib;
  std::uint64_t share_mib = 0;    // the sum of its shares of their memory
  Impact impact = Impact::kNote;  // the worst of its devices
  auto operator<=>(const PodGpus&) const = default;
};

// Small, because all pods with GPUs are kept until they are sorted.
struct PodUse {
  std::string_view name;              // namespace/name
  const std::string* node = nullptr;  // into the list of all nodes
  const PodGpus* gpus = nullptr;
  // The mean load, the highest temperature, and the sum of the others.
  std::optional<unsigned> load_percent, temperature, memory_used_mib, power_milliwatts;
  std::chrono::seconds idle{};  // the longest time of its idle GPUs, within the pod's life

  std::string_view name_space() const { return name.substr(0, name.find('/')); }
  report::UseReport use() const {
    return {.load_percent = load_percent,
            .memory_used_mib = memory_used_mib,
            .power_milliwatts = power_milliwatts,
            .temperature = temperature};
  }
};

// The pods, and what they point to.
struct PodUses {
  std::pmr::monotonic_buffer_resource names;
  std::set<PodGpus> gpus;
  std::deque<PodUse> pods;

  void Add(PodUse pod, std::string_view name, PodGpus its_gpus) {
    auto* copy = static_cast<char*>(names.allocate(name.size(), /*alignment=*/1));
    pod.name = {copy, name.copy(copy, name.size())};
    pod.gpus = &*gpus.insert(std::move(its_gpus)).first;
    pods.push_back(pod);
  }
};

// A sum is not known if one of its parts is not.
template <typename T>
void AddKnown(const std::optional<T>& part, std::optional<T>& sum) {
  sum = part && sum ? std::optional<T>(*part + *sum) : std::nullopt;
}

bool HasOnlyPart(const doc::Value& pod, const report::GpuReport& gpu) {
  return ShareOf(pod, gpu) > 0 || !gpu.mig_devices.empty() || gpu.pods.size() > 1 ||
         std::ranges::any_of(gpu.offered, [](const auto& ids) { return ids.second > 1; });
}

// Older plugins report only the use of whole GPUs.
report::PodUseReport OwnUse(const doc::Value& pod, const report::GpuReport& gpu) {
  for (const report::PodUseReport& each : gpu.pod_use) {
    if (IsAmong(pod, {each.pod})) return each;
  }
  if (HasOnlyPart(pod, gpu)) return {};
  const report::UseReport use = gpu.use.value_or(report::UseReport());
  return {.load_percent = use.load_percent,
          .memory_used_mib = use.memory_used_mib,
          .memory_mib = gpu.memory_mib};
}

PodUse UseOfPod(const doc::Value& pod, const report::NodeReport& node, PodGpus& gpus) {
  const auto life = report::Age(node, pod.At("status").TextAt("startTime"));
  PodUse sum{.load_percent = 0, .memory_used_mib = 0, .power_milliwatts = 0};
  std::optional<std::uint64_t> memory_mib = 0;
  for (const report::GpuReport& gpu : node.gpus) {
    if (!HoldsGpu(pod, gpu)) continue;
    gpus.indices.push_back(gpu.index);
    gpus.share_mib += ShareOf(pod, gpu);
    gpus.partial = gpus.partial || HasOnlyPart(pod, gpu);
    const report::PodUseReport own = OwnUse(pod, gpu);
    AddKnown(own.load_percent, sum.load_percent);
    AddKnown(own.memory_used_mib, sum.memory_used_mib);
    AddKnown(own.memory_mib, memory_mib);
    const report::UseReport use = gpu.use.value_or(report::UseReport());
    AddKnown(use.power_milliwatts, sum.power_milliwatts);
    sum.temperature = std::max(sum.temperature, use.temperature);
    // If a shared GPU is idle, so is each share.
    if (const auto idle = report::Age(node, use.idle_since)) {
      ++gpus.idle_gpus;
      sum.idle = std::max(sum.idle, std::min(*idle, life.value_or(*idle)));
    }
  }
  if (gpus.indices.empty()) return {};
  if (gpus.partial) sum.power_milliwatts = sum.temperature = std::nullopt;
  if (sum.load_percent) *sum.load_percent /= static_cast<unsigned>(gpus.indices.size());
  gpus.memory_mib = memory_mib;
  const NodeView view = ViewOf(node, &pod);
  const auto concerns_pod = [](const NodeFinding& each) {
    return !each.is_node_warning() || each.is_unusable_driver() ||
           each.reason == Reason::kMemoryLimitNotEnforced;
  };
  const auto worst = std::ranges::find_if(view.findings, concerns_pod);
  if (worst != view.findings.end()) gpus.impact = worst->impact;
  return sum;
}

void ReadUsesOfNodes(Cluster& cluster, std::span<const std::string> nodes,
                     const std::string& name_space, PodUses& out, SharedGpus& shared,
                     NodesByError& errors) {
  std::map<std::string, std::vector<doc::Value>> pods;  // by node
  Query query{.what = "pods", .paths = {}, .fields = kPodFields};
  for (const std::string& node : nodes) query.paths.push_back(PodsOfNode(node));
  query.each = [&](std::size_t i, const doc::Value& pod) {
    const bool wanted = name_space.empty() || pod.At("metadata").TextAt("namespace") == name_space;
    const bool has_claims = !pod.At("spec").At("resourceClaims").items().empty();
    if (wanted && !HasEnded(pod) && (has_claims || !RequestOf(pod).empty()))
      pods[nodes[i]].push_back(pod);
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
    if (said) shared.Add(used[i], *said, pods[used[i]]);
    for (const doc::Value& pod : pods[used[i]]) {
      PodGpus gpus;
      PodUse use = said ? UseOfPod(pod, *said, gpus) : PodUse();
      if (gpus.indices.empty() && std::ranges::none_of(RequestOf(pod), is_gpu)) continue;
      use.node = &*std::ranges::find(nodes, used[i]);
      out.Add(use, FullNameOf(pod), std::move(gpus));
    }
  }
}

Cells CellsOfPod(const PodUse& pod) {
  const auto& [indices, partial, idle_gpus, memory_mib, share_mib, impact] = *pod.gpus;
  report::UseTexts texts = report::TextsOf(pod.use(), memory_mib,
                                           idle_gpus > 0 ? std::optional(pod.idle) : std::nullopt);
  if (idle_gpus > 0 && idle_gpus < indices.size()) {
    texts.idle += fmt::format(" ({} of {})", idle_gpus, indices.size());
  }
  if (share_mib > 0) {
    texts.memory += (texts.memory.empty() ? "" : ", ") + MibText(share_mib) + " claimed";
  }
  std::string gpus = fmt::format("{}{}", partial ? "part of " : "", fmt::join(indices, ","));
  if (impact != Impact::kNote) gpus += fmt::format(" ({})", NameOf(impact));
  return {std::string(pod.name), *pod.node,        gpus, texts.idle, texts.load, texts.memory,
          texts.power,           texts.temperature};
}

void PrintPodTable(const std::deque<PodUse>& pods, std::size_t width, const Print& print) {
  const auto rows = [&pods](const TakeRow& take) {
    for (const PodUse& pod : pods) take(CellsOfPod(pod));
  };
  PrintTable({"POD", "NODE", "GPU", "IDLE", "LOAD", "MEMORY", "POWER", "TEMP"}, rows,
             {.width = width, .may_drop = {7, 6}, .may_wrap = {0, 1, 2}}, print);
}

doc::Value JsonOfPod(const PodUse& pod) {
  const auto& [indices, partial, idle_gpus, memory_mib, share_mib, impact] = *pod.gpus;
  doc::Value json = doc::MapOf({{"namespace", pod.name_space()},
                                {"name", pod.name.substr(pod.name_space().size() + 1)},
                                {"node", *pod.node},
                                {"gpus", std::vector<doc::Value>(indices.begin(), indices.end())},
                                {"partial", partial},
                                {"use", report::ToJson(pod.use())}});
  if (impact != Impact::kNote) json.Set("state", NameOf(impact));
  if (memory_mib) json.Set("memoryMiB", *memory_mib);
  if (share_mib > 0) json.Set("claimedMiB", share_mib);
  if (idle_gpus > 0) {
    json.Set("idleGpus", idle_gpus);
    json.Set("idleSeconds", pod.idle.count());
  }
  return json;
}

}  // namespace

Result<std::vector<std::string>> PrintTop(Cluster& cluster, const std::string& name_space,
                                          const std::string& selector, bool json, std::size_t width,
                                          const Print& print) {
  std::vector<std::string> nodes, unknown;
  NDP_TRY(ReadGpuNodes(cluster, selector,
                       [&nodes](const NodeGpus& node) { nodes.push_back(node.name); }));
  if (nodes.empty() && !selector.empty()) {
    fmt::print(stderr, "{}\n", NoMatchText(selector));
    if (!json) return unknown;
  }
  PodUses uses;
  SharedGpus shared(name_space);
  NodesByError errors;
  const std::size_t at_once = TopNodesAtOnce(nodes.size());
  for (std::size_t i = 0; i < nodes.size(); i += at_once) {
    const auto some = std::span(nodes).subspan(i, std::min(at_once, nodes.size() - i));
    ReadUsesOfNodes(cluster, some, name_space, uses, shared, errors);
  }
  for (const auto& [error, names] : errors) {
    const std::string more = names.size() > 1 ? fmt::format(" and {} more", names.size() - 1) : "";
    unknown.push_back(fmt::format("the use of GPUs on {}{}: {}", names.front(), more, error));
  }
  std::deque<PodUse>& pods = uses.pods;
  std::ranges::sort(pods, {}, [](const PodUse& pod) {
    return std::tuple(pod.gpus->idle_gpus == 0, -pod.idle, pod.load_percent.value_or(~0U),
                      pod.name_space(), pod.name);
  });
  if (json) {
    const auto item = [&pods](std::size_t i) { return JsonOfPod(pods[i]); };
    PrintJsonLists({{"pods", pods.size(), item}, shared.AsJson()}, unknown, print);
  } else if (pods.empty()) {
    print(fmt::format("No pod{}{} {} a GPU.\n",
                      name_space.empty() ? "" : " in the namespace " + OneLine(name_space),
                      selector.empty() ? "" : " on the selected nodes",
                      unknown.empty() ? "has" : "is known to have"));
  } else {
    PrintPodTable(pods, width, print);
  }
  if (!json) shared.PrintText(width, print);
  return unknown;
}

}  // namespace ndp::kubectl
