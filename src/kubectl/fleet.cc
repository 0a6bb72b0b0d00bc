#include "kubectl/fleet.h"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <functional>
#include <numeric>
#include <ranges>
#include <tuple>

#include "base/one_line.h"
#include "base/text.h"
#include "kube/object.h"

namespace ndp::kubectl {
namespace {

constexpr std::string_view kDomain = "nvidia.com/";
// More healthy nodes are summed up by model.
constexpr std::ptrdiff_t kMaxHealthyRows = 30;

// Labels that mark a GPU node before its driver works.
constexpr std::pair<std::string_view, std::string_view> kGpuNodeLabels[] = {
    {"nvidia.com/gpu.present", "true"},
    {"feature.node.kubernetes.io/pci-10de.present", "true"},
    {"feature.node.kubernetes.io/pci-0300_10de.present", "true"},
    {"feature.node.kubernetes.io/pci-0302_10de.present", "true"},
    {"cloud.google.com/gke-accelerator", "nvidia*"},
    {"kubernetes.azure.com/accelerator", "nvidia"},
    {"k8s.amazonaws.com/accelerator", "nvidia*"}};
// Network cards and switches, and the memory and cores of a GPU that other schedulers count.
constexpr std::string_view kOtherResources[] = {"*hostdev*", "*rdma*",     "*sriov*",  "*mlnx*",
                                                "roce*",     "*nvswitch*", "gpumem*",  "gpucores",
                                                "gpu-mem*",  "gpu.mem*",   "gpu-core*"};
constexpr std::string_view kGpuResources[] = {"gpu",   "gpu.*", "gpu-*", "gpu_*",
                                              "mig-*", "pgpu",  "vgpu",  "*.shared"};

// "8", or "2k".
std::int64_t Quantity(std::string_view text) {
  const bool thousands = text.ends_with('k');
  if (thousands) text.remove_suffix(1);
  constexpr std::int64_t kMost = 1'000'000'000;  // so that sums cannot overflow
  return std::clamp<std::int64_t>(ParseSigned(text).value_or(0), 0, kMost) * (thousands ? 1000 : 1);
}

DeviceCounts Devices(const doc::Value& quantities) {
  DeviceCounts devices;
  for (const auto& [name, line, value] : quantities.entries()) {
    if (KindOf(name) != ResourceKind::kOther) devices[name] = Quantity(value.Text());
  }
  return devices;
}

void Add(const DeviceCounts& more, DeviceCounts& to) {
  for (const auto& [name, count] : more) to[name] += count;
}

void RaiseTo(const DeviceCounts& least, DeviceCounts& counts) {
  for (const auto& [name, count] : least) counts[name] = std::max(counts[name], count);
}

void SortByNeed(std::vector<NodeGpus>& nodes) {
  std::ranges::sort(nodes, {}, [](const NodeGpus& node) {
    return std::tuple(!node.needs_attention(), -node.broken(), !node.cordoned,
                      std::string_view(node.name));
  });
}

std::string WhyOf(const NodeGpus& node) {
  if (node.uses_dra && !node.needs_attention()) return "its GPUs are offered by DRA";
  if (!node.offers_any() || node.missing() == 0) return node.fault;
  return fmt::format("it lacks {} of its {} GPUs{}{}", node.missing(), node.gpus(),
                     node.fault.empty() ? "" : "; ", node.fault);
}

struct Totals {
  std::int64_t nodes = 0, gpus = 0, allocatable = 0, used = 0, broken = 0;

  Totals& Add(const NodeGpus& node) {
    ++nodes;
    gpus += node.gpus();
    allocatable += node.allocatable();
    used += node.used;
    broken += node.broken();
    return *this;
  }
};

// If there are too many healthy nodes, they become one row for each model.
void ForEachRow(const Fleet& fleet, bool all,
                const std::function<void(const Cells&, const std::string& why)>& each) {
  const auto cells = [&fleet](const std::string& name, const std::string& model,
                              const Totals& sum) {
    return Cells{OneLine(name),
                 OneLine(model),
                 fmt::to_string(sum.gpus),
                 fmt::to_string(sum.allocatable),
                 fleet.knows_used ? fmt::to_string(sum.used) : "?",
                 fmt::to_string(sum.broken)};
  };
  each({"NODE", "MODEL", "GPUS", "ALLOCATABLE", "USED", "BROKEN"}, "WHY");
  const auto healthy = std::ranges::count_if(fleet.nodes, std::not_fn(&NodeGpus::needs_attention));
  std::map<std::string, Totals> models;
  for (const NodeGpus& node : fleet.nodes) {
    if (!all && healthy > kMaxHealthyRows && !node.needs_attention()) {
      models[node.model].Add(node);
      continue;
    }
    std::string why = OneLine(WhyOf(node));
    if (node.cordoned) why += why.empty() ? "cordoned" : "; cordoned";
    each(cells(node.name, node.model, Totals().Add(node)), why);
  }
  for (const auto& [model, sum] : models) {
    each(cells(fmt::format("{} healthy node{}", sum.nodes, sum.nodes == 1 ? "" : "s"), model, sum),
         "");
  }
}

std::string Summary(const Fleet& fleet) {
  Totals sum;
  for (const NodeGpus& node : fleet.nodes) sum.Add(node);
  const auto attention = std::ranges::count_if(fleet.nodes, &NodeGpus::needs_attention);
  return fmt::format("GPU nodes: {}, {}. Devices: {} allocatable{}, {} broken.", sum.nodes,
                     attention == 0 ? "all healthy" : fmt::format("{} with problems", attention),
                     sum.allocatable, fleet.knows_used ? fmt::format(", {} in use", sum.used) : "",
                     sum.broken);
}

}  // namespace

ResourceKind KindOf(std::string_view resource) {
  if (!resource.starts_with(kDomain)) return ResourceKind::kOther;
  const std::string name = ToLower(resource.substr(kDomain.size()));
  const auto matches = [&name](std::string_view pattern) { return WildcardMatch(pattern, name); };
  if (std::ranges::any_of(kOtherResources, matches)) return ResourceKind::kOther;
  return std::ranges::any_of(kGpuResources, matches) ? ResourceKind::kGpu : ResourceKind::kUnknown;
}

std::string NodeFields() {
  std::string labels = "'nvidia.com/*.count', 'nvidia.com/*.product', nvidia.com/gpu.replicas";
  for (const auto& [label, value] : kGpuNodeLabels) labels.append(", ").append(label);
  return "{metadata: {name, labels: {" + labels +
         "}}, spec: {unschedulable}, status: {"
         "capacity: {'nvidia.com/*'}, allocatable: {'nvidia.com/*'}, conditions: {type, status, "
         "message}}}";
}

const doc::Value& ConditionOf(const doc::Value& object, std::string_view type) {
  return kube::ItemWith(object.At("status").At("conditions"), "type", type);
}

NodeGpus::NodeGpus(const doc::Value& node)
    : name(node.At("metadata").TextAt("name")),
      ready(ConditionOf(node, "Ready").TextAt("status") == "True"),
      cordoned(node.At("spec").TextAt("unschedulable") == "true") {
  const doc::Value& status = node.At("status");
  for (const auto& [resource, count] : Devices(status.At("capacity")))
    resources[resource] = {count, Quantity(status.At("allocatable").TextAt(resource))};
  const doc::Value& labels = node.At("metadata").At("labels");
  // Each model has its own labels, such as nvidia.com/gpu-Tesla-T4.count.
  constexpr std::string_view kModel = "nvidia.com/gpu-", kCount = ".count";
  for (const auto& [label, line, value] : labels.entries()) {
    const std::string stem = label.substr(0, label.rfind('.'));
    if (KindOf(stem) == ResourceKind::kUnknown &&
        (label.ends_with(kCount) || label.ends_with(".product")))
      described.push_back(stem);
    if (!label.starts_with(kModel) || !label.ends_with(kCount)) continue;
    if (!model.empty()) model += ", ";
    model += label.substr(kModel.size(), label.size() - kModel.size() - kCount.size());
    labelled_gpus += Quantity(value.Text());
  }
  if (model.empty()) {
    model = labels.TextAt("nvidia.com/gpu.product");
    if (model.starts_with("NVIDIA-")) model.erase(0, 7);
    labelled_gpus = Quantity(labels.TextAt("nvidia.com/gpu.count"));
  }
  if (!model.contains(','))
    replicas = std::max<std::int64_t>(Quantity(labels.TextAt("nvidia.com/gpu.replicas")), 1);
  labelled = labelled_gpus > 0 || std::ranges::any_of(kGpuNodeLabels, [&labels](const auto& label) {
               return WildcardMatch(label.second, labels.TextAt(label.first));
             });

  if (!ready) {
    const std::string message = ConditionOf(node, "Ready").TextAt("message");
    fault = "the node is not ready" + (message.empty() ? "" : ": " + message);
  } else if (const doc::Value& health = ConditionOf(node, "GPUHealthy");
             health.TextAt("status") == "False") {
    fault = health.TextAt("message");
  }
}

std::int64_t NodeGpus::Sum(std::int64_t NodeResource::* count) const {
  std::int64_t sum = 0;
  for (const NodeResource& resource : std::views::values(resources)) sum += resource.*count;
  return sum;
}

std::int64_t NodeGpus::gpus() const {
  return (labelled_gpus > 0 ? labelled_gpus : capacity()) + unlisted_gpus;
}

bool NodeGpus::LabelsConfirm(const std::string& resource) const {
  if (std::ranges::count(described, resource) > 0) return true;
  // nvidia.com/a100 or nvidia.com/a100-large, and the model A100-PCIE-40GB.
  std::string words = ToLower(resource.substr(kDomain.size()));
  std::ranges::replace_if(words, [](unsigned char c) { return std::isalnum(c) == 0; }, '-');
  std::string models = "-" + ToLower(model) + "-";
  std::ranges::replace_if(models, [](unsigned char c) { return std::isalnum(c) == 0; }, '-');
  for (const std::string_view word : Split(words, '-')) {
    if (word.find_first_of("0123456789") != std::string_view::npos &&
        models.contains(fmt::format("-{}-", word)))
      return true;
  }
  // Or it is the only name that the counted GPUs can have.
  return labelled_gpus > 0 && resources.size() == 1 && capacity() / replicas == labelled_gpus;
}

// Each GPU is at least one device. Shares can be counted back only if all GPUs have one name.
std::int64_t NodeGpus::missing() const {
  if (!offers_all) return 0;
  if (!offers_any()) return gpus();
  const std::int64_t devices = capacity();
  const bool alike =
      devices % replicas == 0 &&
      std::ranges::count(std::views::values(resources), devices, &NodeResource::capacity) == 1;
  return std::max<std::int64_t>(
             labelled_gpus - std::max(alike ? devices / replicas : devices, offered_gpus), 0) +
         unlisted_gpus;
}

std::int64_t NodeGpus::broken() const {
  return std::max<std::int64_t>(capacity() - allocatable(), 0) + missing();
}

std::int64_t NodeGpus::Free(const std::string& resource) const {
  const auto found = resources.find(resource);
  if (found == resources.end()) return 0;
  const NodeResource& counts = found->second;
  return std::max<std::int64_t>(counts.allocatable - counts.used + counts.used_and_broken, 0);
}

NodeGpus* Fleet::NodeOf(const doc::Value& object) {
  const std::string name = object.At("spec").TextAt("nodeName");
  const auto found = std::ranges::lower_bound(nodes, name, {}, &NodeGpus::name);
  return found != nodes.end() && found->name == name ? &*found : nullptr;
}

bool HasEnded(const doc::Value& pod) {
  const std::string phase = pod.At("status").TextAt("phase");
  return phase == "Succeeded" || phase == "Failed";
}

// The plugin names a pod by its UID if it is new, or if names are hidden.
bool HoldsGpu(const doc::Value& pod, const report::GpuReport& gpu) {
  const doc::Value& metadata = pod.At("metadata");
  const std::string name = metadata.TextAt("namespace") + "/" + metadata.TextAt("name");
  const std::string uid = metadata.TextAt("uid");
  return std::ranges::any_of(gpu.pods,
                             [&](const auto& each) { return each == name || each == uid; });
}

// Init containers run one after the other, before the others. But one that is always restarted goes
// on running.
DeviceCounts RequestOf(const doc::Value& pod) {
  const doc::Value& spec = pod.At("spec");
  const auto limits = [](const doc::Value& container) {
    return Devices(container.At("resources").At("limits"));
  };
  DeviceCounts running, most;
  for (const doc::Value& container : spec.At("initContainers").items()) {
    DeviceCounts now = running;
    Add(limits(container), now);
    RaiseTo(now, most);
    if (container.TextAt("restartPolicy") == "Always") running = now;
  }
  for (const doc::Value& container : spec.At("containers").items()) {
    Add(limits(container), running);
  }
  RaiseTo(running, most);
  std::erase_if(most, [](const auto& device) { return device.second == 0; });
  return most;
}

void CountPod(const doc::Value& pod, Fleet& fleet) {
  NodeGpus* const node = fleet.NodeOf(pod);
  if (node == nullptr || HasEnded(pod)) return;
  // Its claim is counted.
  if (node->uses_dra && pod.At("status").At("extendedResourceClaimStatus").is_map()) return;
  for (const auto& [name, count] : RequestOf(pod)) {
    const bool offered = !node->uses_dra && node->resources.contains(name);
    if (offered) node->resources[name].used += count;
    if (offered || KindOf(name) == ResourceKind::kGpu) node->used += count;
  }
}

void PrintFleet(Fleet& fleet, bool all, std::size_t width, const Print& print) {
  if (fleet.nodes.empty() && !fleet.unknown.empty())
    return print("No node is known to have GPUs.\n");
  if (fleet.nodes.empty()) return print("No node has GPUs of a device plugin.\n");
  SortByNeed(fleet.nodes);
  TableColumns columns{.sides = "<<>>>>"};
  std::size_t longest_why = 0;
  ForEachRow(fleet, all || width == 0, [&](const Cells& cells, const std::string& why) {
    columns.Fit(cells);
    longest_why = std::max(longest_why, why.size());
  });
  const std::size_t before =
      std::accumulate(columns.widths.begin(), columns.widths.end(), 2 * columns.widths.size());
  // The reasons get lines of their own if they do not fit beside the numbers.
  const bool beside = width == 0 || before + longest_why <= width;
  if (width > 0) print(Wrap(Summary(fleet), 0, width) + "\n");
  ForEachRow(fleet, all || width == 0, [&](const Cells& cells, const std::string& why) {
    print(columns.Line(cells, beside ? why : ""));
    if (!beside && !why.empty() && why != "WHY") print(Wrap("    " + why, 4, width));
  });
}

void PrintFleetJson(Fleet& fleet, const Print& print) {
  SortByNeed(fleet.nodes);
  const auto item = [&fleet](std::size_t i) {
    const NodeGpus& node = fleet.nodes[i];
    doc::Value resources = doc::Value::Map();
    for (const auto& [name, counts] : node.resources) {
      doc::Value& resource = resources.Set(
          name, doc::MapOf({{"capacity", counts.capacity}, {"allocatable", counts.allocatable}}));
      if (fleet.knows_used) resource.Set("used", counts.used);
    }
    return doc::MapOf({{"name", node.name},
                       {"model", node.model},
                       {"gpus", node.gpus()},
                       {"ready", node.ready},
                       {"cordoned", node.cordoned},
                       {"api", node.uses_dra ? "dra" : "device-plugin"},
                       {"resources", std::move(resources)},
                       {"broken", node.broken()},
                       {"missing", node.missing()},
                       {"why", WhyOf(node)}});
  };
  PrintJsonList("nodes", fleet.nodes.size(), item, fleet.unknown, print);
}

}  // namespace ndp::kubectl
