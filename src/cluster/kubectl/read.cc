#include "kubectl/read.h"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <ranges>
#include <set>
#include <span>
#include <tuple>

#include "kubectl/dra.h"
#include "kubectl/plugin.h"
#include "kubectl/why/rollout.h"

namespace ndp::kubectl {
namespace {

constexpr std::size_t kFewNodes = 10;
constexpr std::size_t kPluginsAtOnce = 20;
constexpr std::size_t kPluginsForAName = 3;
constexpr std::size_t kMostDoubtfulNodes = 100;
constexpr Duration kFaultsLimit = std::chrono::seconds(10);

// GPUs can be renamed, and NVIDIA's network cards can have any name too. The plugins know which
// names are theirs. If none of them answers, labels must confirm a name. Returns the other names.
std::set<std::string> DropOtherDevices(Cluster& cluster, std::span<NodeGpus> nodes,
                                       std::vector<std::string>& unknown) {
  std::map<std::string, std::vector<const NodeGpus*>> offered;
  for (const NodeGpus& node : nodes) {
    for (const std::string& name : std::views::keys(node.resources)) {
      if (KindOf(name) == ResourceKind::kUnknown) offered[name].push_back(&node);
    }
  }
  std::set<std::string> others;
  std::map<std::string, PluginStatus> plugins;
  for (auto& [name, having] : offered) {
    std::ranges::stable_partition(having, &NodeGpus::labelled);
    std::vector<std::string> witnesses, unread;
    for (const NodeGpus* node : having) {
      if (!node->ready || node->resources.at(name).capacity == 0 ||
          witnesses.size() == kPluginsForAName)
        continue;
      witnesses.push_back(node->name);
      if (!plugins.contains(node->name)) unread.push_back(node->name);
    }
    std::size_t i = 0;
    for (PluginStatus& plugin : ReadPlugins(cluster, unread))
      plugins[unread[i++]] = std::move(plugin);
    bool answered = false, ours = false;
    for (const std::string& node : witnesses) {
      const auto& said = plugins[node].report;
      if (!said || said->resources.empty()) continue;
      answered = true;
      ours |= std::ranges::count(said->resources, name, &report::ResourceReport::name) > 0;
    }
    const auto confirms = [&name](const NodeGpus* node) { return node->LabelsConfirm(name); };
    if (answered ? ours : std::ranges::any_of(having, confirms)) continue;
    others.insert(name);
    const auto has_some = [&name](const NodeGpus* node) {
      return node->resources.at(name).capacity > 0;
    };
    if (!answered && std::ranges::any_of(having, has_some)) {
      unknown.push_back(fmt::format(
          "whether {} are GPUs: no device plugin or label says so, and they are not counted",
          name));
    }
  }
  for (NodeGpus& node : nodes) {
    for (const std::string& name : others) node.resources.erase(name);
  }
  return others;
}

// Most pods of a large cluster belong to DaemonSets, and hardly any of those asks for GPUs. Few
// objects tell whether we can leave them out, and where the failed pods of the plugin would be.
std::string PodsOfCluster(Cluster& cluster, std::set<std::string>& namespaces_of_plugin) {
  bool leave_out = true;
  const kube::ApiResponse sets = cluster.ForEach(
      "daemon sets", "/apis/apps/v1/daemonsets?limit=500",
      fmt::format("{{metadata: {{name, namespace}}, spec: {{template: {}}}}}", kPodFields),
      [&](const doc::Value& set) {
        if (!RequestOf(set.At("spec").At("template")).empty()) leave_out = false;
        if (IsPluginPod(set.At("spec").At("template")))
          namespaces_of_plugin.insert(set.At("metadata").TextAt("namespace"));
      });
  return fmt::format(
      "/api/v1/pods?limit=500&fieldSelector=spec.nodeName!%3D%2Cstatus.phase!%3DSucceeded%2C"
      "status.phase!%3DFailed{}",
      sets.ok() && leave_out ? "&labelSelector=!pod-template-generation" : "");
}

// One list of all pods needs fewer requests, but pays only if nearly all nodes have GPUs.
void ReadUsed(Cluster& cluster, Fleet& fleet, std::size_t all_nodes) {
  Query query{.what = "pods", .paths = {}, .fields = kPodFields, .all_or_none = true};
  query.each = [&fleet](std::size_t, const doc::Value& pod) {
    CountPod(pod, fleet);
    fleet.dead_pods.Add(pod);
  };
  std::set<std::string> namespaces_of_plugin;
  if (fleet.nodes.size() > kFewNodes && fleet.nodes.size() * 10 >= all_nodes * 9) {
    query.paths.push_back(PodsOfCluster(cluster, namespaces_of_plugin));
  } else {
    for (const NodeGpus& node : fleet.nodes) query.paths.push_back(PodsOfNode(node.name));
  }
  const kube::ApiResponse pods = cluster.Read(query).front();
  fleet.knows_used &= pods.ok();
  if (!pods.ok()) fleet.unknown.push_back("which GPUs are in use: " + pods.error);
  for (const std::string& name : namespaces_of_plugin) {
    const kube::ApiResponse failed = cluster.ForEach(
        "failed pods",
        fmt::format("/api/v1/namespaces/{}/pods?limit=500&fieldSelector=status.phase%3DFailed",
                    UrlEscaped(name)),
        kPodFields, [&fleet](const doc::Value& pod) { fleet.dead_pods.Add(pod); });
    if (!failed.ok() && pods.ok())
      fleet.unknown.push_back("whether the device plugin has failed pods: " + failed.error);
  }
}

// What the objects of the API server do not tell about a change of the API or of the shares.
void SetChange(const report::NodeReport& said, NodeGpus& node) {
  node.knows_api = true;
  if (node.asked_api.empty()) node.asked_api = said.settings.At("api").TextAt("value");
  if (said.HasCondition(Reason::kApiChanging)) {
    node.faulty_while_changing = std::ranges::count_if(said.gpus, &report::GpuReport::faulty);
    // The Node is up to ten seconds behind, so its numbers may belong to either API.
    for (NodeResource& counts : std::views::values(node.resources)) counts.held = 0;
    node.uses_dra = said.uses_dra;
    return;
  }
  // Its slices have not come yet, so its claims were taken for those of an earlier time.
  if (said.uses_dra && !node.uses_dra) node.waits_for.clear();
  for (const report::ConditionReport& condition : said.conditions) {
    if (condition.reason != Reason::kHeldByPod) continue;
    for (const std::string& uid : condition.pods) {
      const auto name = condition.pod_names.find(uid);
      node.waits_for.try_emplace(uid, name == condition.pod_names.end() ? uid : name->second);
    }
  }
  if (node.uses_dra) return;  // its taints are exact
  node.uses_dra = said.uses_dra;
  for (const report::ResourceReport& resource : said.resources) {
    const auto counts = node.resources.find(resource.name);
    if (counts == node.resources.end()) continue;
    const auto held = resource.unhealthy.find(Reason(Reason::kHeldByPod).name());
    counts->second.held = std::min<std::int64_t>(
        held == resource.unhealthy.end() ? 0 : held->second, counts->second.withheld());
  }
}

// Why the node does not offer its GPUs through the API that it was asked for; null if it does.
const report::ConditionReport* FindApiObstacle(const report::NodeReport& said) {
  for (const Reason::Id reason : {Reason::kDraUnavailable, Reason::kNoCdiInRuntime,
                                  Reason::kApiChanging, Reason::kSlicesNotPublished}) {
    if (const auto* found = said.FindCondition(reason)) return found;
  }
  return nullptr;
}

// The kubelet keeps the capacity of a name for five minutes after its plugin has gone.
void DropOldNames(const report::NodeReport& said, NodeGpus& node) {
  if (node.uses_dra || said.uses_dra || said.resources.empty() || node.allocatable() == 0) return;
  for (auto& [name, counts] : node.resources) {
    const auto now = std::ranges::find(said.resources, name, &report::ResourceReport::name);
    if (counts.allocatable == 0 && (now == said.resources.end() || now->capacity == 0))
      counts.capacity = 0;
  }
}

// The same without the plugin: if a name has all GPUs and their shares are Healthy, it is the old
// one.
void DropRenamed(NodeGpus& node) {
  for (auto& [name, counts] : node.resources) {
    const auto shared = node.resources.find(name + ".shared");
    if (counts.allocatable == 0 && counts.capacity == node.labelled_gpus &&
        name == "nvidia.com/gpu" && shared != node.resources.end() &&
        shared->second.allocatable > 0)
      counts.capacity = 0;
  }
}

// The first that does not end by itself.
std::string ConfigWarningOf(const report::NodeReport& said) {
  const auto lasts = [](const Condition& each) {
    return each.reason == Reason::kConfigWarning && each.remedy != Remedy::kWait;
  };
  const auto count = std::ranges::count_if(said.conditions, lasts);
  if (count == 0) return "";
  return std::ranges::find_if(said.conditions, lasts)->message +
         (count == 1 ? "" : fmt::format(" (and {} more)", count - 1));
}

void SetFault(const PluginStatus& plugin, NodeGpus& node) {
  if (node.needs_attention()) node.fault = plugin.error;
  if (!plugin.report) return;
  const report::NodeReport& said = *plugin.report;
  DropOldNames(said, node);
  SetChange(said, node);
  node.config_warning = ConfigWarningOf(said);
  node.offered_gpus = std::ranges::count_if(
      said.gpus, [](const report::GpuReport& gpu) { return !gpu.offered.empty(); });
  if (!node.devices.empty() && std::ranges::any_of(said.gpus, &report::GpuReport::faulty)) {
    std::int64_t unhealthy = 0;
    for (const report::ResourceReport& resource : said.resources) {
      const auto held = resource.unhealthy.find(Reason(Reason::kHeldByPod).name());
      unhealthy += resource.capacity - resource.healthy -
                   (held == resource.unhealthy.end() ? 0 : held->second);
    }
    // With taints, the slices have them all.
    if (node.capacity() == node.allocatable()) node.left_out = unhealthy;
  }
  if (node.missing() == 0) {  // otherwise the labels still count them
    node.unlisted_gpus =
        std::ranges::count_if(said.conditions, [](const report::ConditionReport& each) {
          return each.reason == Reason::kGpuMissing && !each.index;
        });
  }
  const report::ConditionReport* const obstacle = FindApiObstacle(said);
  if (const auto* driver = said.FindCondition(Reason::kDriverUnavailable);
      driver != nullptr && said.gpus.empty()) {
    node.fault = driver->message + ". Next step: " + driver->next_step;
  } else if (const auto faults = FaultTexts(said); !faults.empty()) {
    // The summary names all that is wrong. The first fault adds a next step.
    node.fault = said.summary + (said.summary.empty() ? "" : " ") + faults.front();
  } else if (node.needs_attention() && obstacle == nullptr) {
    node.fault = "the device plugin says: " + said.summary;
  }
  if (obstacle != nullptr) {
    node.fault += (node.fault.empty() ? "" : "; ") + obstacle->message;
    // An unfinished move has its own next step.
    if (node.moving_to.empty()) node.fault += ". Next step: " + obstacle->next_step;
  }
  if (!plugin.standby.empty()) node.fault += (node.fault.empty() ? "" : "; ") + plugin.standby;
  // They need not be the fault of any device, so the numbers may look good.
  for (const Reason::Id reason :
       {Reason::kSecondPlugin, Reason::kRuntimeNotSetUp, Reason::kHostPathMissing,
        Reason::kHookMissing, Reason::kConfigInvalid, Reason::kLegacyHookFails,
        Reason::kMigModeIgnored}) {
    const auto* found = said.FindCondition(reason);
    if (found == nullptr || node.fault.contains(found->message)) continue;
    node.fault += fmt::format("{}{}. Next step: {}", node.fault.empty() ? "" : "; ", found->message,
                              found->next_step);
  }
  if (const auto* unknown = said.FindCondition(Reason::kPodsUnknown);
      unknown != nullptr && node.needs_attention()) {
    node.fault += fmt::format("{} Next step for the devices that wait for pods: {}",
                              node.fault.ends_with('.') ? "" : ".", unknown->next_step);
  }
}

// A GPU that has not come back after a reboot is not in the labels either, so only the plugin knows
// of it. In a large fleet, ask only the nodes whose number of GPUs or whose API is unusual,
// and one of each other kind: a second plugin or an ignored key is usually on all nodes of a pool.
std::vector<NodeGpus*> DoubtfulNodes(Fleet& fleet) {
  std::map<std::pair<std::string, std::int64_t>, int> alike;
  for (const NodeGpus& node : fleet.nodes) ++alike[{node.model, node.gpus()}];
  // A node that uses DRA without the label has it from a setting, which others may have too.
  const bool dra_by_setting = std::ranges::any_of(fleet.nodes, [](const NodeGpus& node) {
    return node.uses_dra && node.offers_all && node.asked_api.empty();
  });
  std::vector<NodeGpus*> nodes;
  std::set<std::tuple<std::string, std::int64_t, std::string>> kinds;
  for (NodeGpus& node : fleet.nodes) {
    if (node.needs_attention() || !node.offers_all) continue;
    const bool may_lack_dra = dra_by_setting && !node.uses_dra && node.asked_api.empty();
    const auto having = [&](std::int64_t gpus) { return alike[{node.model, gpus}]; };
    const std::int64_t gpus = node.gpus();
    const bool usual = std::has_single_bit(static_cast<std::uint64_t>(gpus)) &&
                       having(gpus + 1) == 0 && having(2 * gpus) <= having(gpus);
    const bool is_first = kinds.emplace(node.model, gpus, node.config).second;
    if (!usual || is_first || may_lack_dra || node.held() > 0 ||
        fleet.nodes.size() <= kPluginsAtOnce) {
      nodes.push_back(&node);
    }
  }
  std::ranges::stable_sort(
      nodes, {}, [&alike](const NodeGpus* node) { return alike[{node->model, node->gpus()}]; });
  nodes.resize(std::min(nodes.size(), kMostDoubtfulNodes));
  return nodes;
}

// Asks the nodes with the most broken devices first, and stops after kFaultsLimit.
void ReadFaults(Cluster& cluster, Fleet& fleet) {
  std::vector<NodeGpus*> broken;
  for (NodeGpus& node : fleet.nodes) {
    if (!node.needs_attention() || !node.fault.empty()) continue;
    broken.push_back(&node);
    node.fault =
        fmt::format("no time left to read the reason; run `kubectl ndp node {} status`", node.name);
  }
  std::ranges::stable_sort(broken, std::greater(), &NodeGpus::broken);
  std::ranges::copy(DoubtfulNodes(fleet), std::back_inserter(broken));
  const SystemClock clock;
  const MonoTime end = clock.Now() + kFaultsLimit;
  for (std::size_t done = 0; done < broken.size() && clock.Now() < end;) {
    std::vector<std::string> names;
    for (std::size_t i = done; i < broken.size() && names.size() < kPluginsAtOnce; ++i) {
      names.push_back(broken[i]->name);
    }
    for (const PluginStatus& plugin : ReadPlugins(cluster, names))
      SetFault(plugin, *broken[done++]);
  }
}

// Devices that are withheld for ended pods do not come back by waiting, and only the plugin knows.
void FindStuckNode(Cluster& cluster, Fleet& fleet, PodFacts& facts) {
  const DeviceCounts wanted = RequestOf(facts.pod);
  std::vector<std::string> names;
  for (const NodeGpus& node : fleet.nodes) {
    const auto withholds = [&node](const auto& device) {
      const auto found = node.resources.find(device.first);
      return found != node.resources.end() && found->second.capacity >= device.second &&
             found->second.allocatable < found->second.capacity;
    };
    if (node.ready && std::ranges::any_of(wanted, withholds) && names.size() < kPluginsAtOnce) {
      names.push_back(node.name);
    }
  }
  std::size_t i = 0;
  for (const PluginStatus& plugin : ReadPlugins(cluster, names)) {
    const std::string& name = names[i++];
    if (plugin.report) DropOldNames(*plugin.report, *fleet.NodeNamed(name));
    const auto* unknown =
        plugin.report ? plugin.report->FindCondition(Reason::kPodsUnknown) : nullptr;
    if (unknown == nullptr || facts.stuck_node) continue;
    facts.stuck_node = StuckNode{.name = name, .next_step = unknown->next_step};
  }
}

void NoteUnknown(PodFacts& facts, std::string_view what, const std::string& error) {
  if (!error.empty()) facts.unknown.push_back(fmt::format("{}: {}", what, error));
}

// Keeps those that may be about the pod `name` or its owner.
bool ReadEvents(Cluster& cluster, const std::string& name_space, const std::string& name,
                const std::string& selector, PodFacts& facts) {
  const kube::ApiResponse events = cluster.ForEach(
      "events",
      fmt::format("/api/v1/namespaces/{}/events?limit=500&fieldSelector={}", name_space,
                  UrlEscaped(selector)),
      kEventFields, [&](const doc::Value& event) {
        const doc::Value& about = event.At("involvedObject");
        if (about.TextAt("name") == name || (facts.pod.is_null() && MayCreate(about, name)))
          facts.events.push_back(event);
      });
  NoteUnknown(facts, "events", events.error);
  return events.ok();
}

void ReadNodeOfPod(Cluster& cluster, const std::string& name, PodFacts& facts) {
  const kube::ApiResponse node = cluster.Get("the node", "/api/v1/nodes/" + UrlEscaped(name));
  facts.node_is_gone = node.status == 404;
  if (facts.node_is_gone) return;
  NoteUnknown(facts, "state of the node", node.error);
  if (node.ok()) {
    facts.other_devices =
        DropOtherDevices(cluster, {&facts.node.emplace(node.body), 1}, facts.unknown);
    if (!facts.node->ready) return;
  }
  facts.plugin = ReadPlugins(cluster, {name}).front();
  NoteUnknown(facts, "state of the GPUs", facts.plugin.error);
  if (!facts.strategy().contains("envvar")) return;
  cluster.ForEach("runtime classes", "/apis/node.k8s.io/v1/runtimeclasses?limit=500",
                  "{metadata: {name}}", [&facts](const doc::Value& each) {
                    facts.runtimes.push_back(each.At("metadata").TextAt("name"));
                  });
}

}  // namespace

Result<std::size_t> ReadGpuNodes(Cluster& cluster, const std::function<void(NodeGpus)>& each) {
  std::size_t all_nodes = 0;
  const auto pass = [&](const doc::Value& object) {
    ++all_nodes;
    if (NodeGpus node(object); node.has_gpus()) each(std::move(node));
  };
  const auto list = cluster.ForEach("nodes", "/api/v1/nodes?limit=500", NodeFields(), pass);
  if (!list.ok()) return Error(Code::kUnavailable, list.error);
  return all_nodes;
}

Result<Fleet> ReadFleet(Cluster& cluster, bool faults) {
  Fleet fleet;
  NDP_TRY(const std::size_t all_nodes,
          ReadGpuNodes(cluster, [&](NodeGpus node) { fleet.nodes.push_back(std::move(node)); }));
  std::ranges::sort(fleet.nodes, {}, &NodeGpus::name);
  fleet.nodes.erase(std::ranges::unique(fleet.nodes, {}, &NodeGpus::name).begin(),
                    fleet.nodes.end());
  fleet.other_devices = DropOtherDevices(cluster, fleet.nodes, fleet.unknown);
  std::erase_if(fleet.nodes, std::not_fn(&NodeGpus::has_gpus));
  ReadDraNodes(cluster, fleet);
  ReadUsed(cluster, fleet, all_nodes);
  if (faults) ReadFaults(cluster, fleet);
  return fleet;
}

Result<PodFacts> ReadPod(Cluster& cluster, const std::string& name_space, const std::string& name) {
  PodFacts facts;
  kube::ApiResponse pod =
      cluster.Get("the pod", fmt::format("/api/v1/namespaces/{}/pods/{}", name_space, name));
  if (pod.status == 404) {
    ReadEvents(cluster, name_space, name, "", facts);
    return facts;
  }
  if (!pod.ok()) return Error(Code::kUnavailable, pod.error);
  facts.pod = std::move(pod.body);
  ReadClaimsOfPod(cluster, facts);
  const bool wants_gpu = !RequestOf(facts.pod).empty() || !facts.claims.empty();
  // Only events tell why a pod has no sandbox.
  if (!wants_gpu && facts.pod.At("status").TextAt("phase") != "Pending") return facts;
  facts.knows_events =
      ReadEvents(cluster, name_space, name,
                 "involvedObject.uid=" + facts.pod.At("metadata").TextAt("uid"), facts);
  if (!wants_gpu) return facts;
  if (const std::string node = facts.pod.At("spec").TextAt("nodeName"); !node.empty()) {
    ReadNodeOfPod(cluster, node, facts);
    return facts;
  }
  facts.rollout = ReadStuckRollout(cluster, facts);
  if (auto fleet = ReadFleet(cluster, /*faults=*/false); fleet.ok()) {
    std::ranges::copy(fleet->unknown, std::back_inserter(facts.unknown));
    facts.other_devices = fleet->other_devices;
    std::ranges::for_each(fleet->nodes, DropRenamed);
    FindStuckNode(cluster, *fleet, facts);
    facts.fleet = *std::move(fleet);
  } else {
    NoteUnknown(facts, "which nodes have free GPUs", fleet.error().message());
  }
  return facts;
}

}  // namespace ndp::kubectl
