#include "kubectl/dra.h"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>
#include <utility>

#include "doc/json.h"
#include "kube/names.h"
#include "kube/object.h"
#include "report/dra_files.h"

namespace ndp::kubectl {
namespace {

constexpr char kDraApi[] = "/apis/resource.k8s.io";

struct NodePool {
  std::int64_t generation = -1;
  bool is_of_ndp = false;
  std::vector<SliceDevice> devices;
};

using NodePools = std::map<std::string, NodePool>;  // by the name of the node, which the pool has

// A GPU that a claim has is never allocatable through the device plugin.
bool MayHaveClaims(const NodeGpus& node) {
  return node.allocatable() == 0 || node.allocatable() < node.capacity();
}

void AddSlice(const doc::Value& slice, NodePool& pool, std::set<std::string>& capacities) {
  const std::int64_t generation = slice.At("spec").At("pool").At("generation").AsInt().value_or(0);
  if (generation < pool.generation) return;
  if (generation > pool.generation) pool = {.generation = generation};
  pool.is_of_ndp |= !slice.At("metadata").At("annotations").entries().empty();
  for (const doc::Value& listed : slice.At("spec").At("devices").items()) {
    const doc::Value& device = listed.Find("basic") != nullptr ? listed.At("basic") : listed;
    // Another form of a GPU in the list.
    if (device.At("attributes").At("type").TextAt("string") == "vfio") continue;
    pool.devices.push_back(DeviceOf(listed.TextAt("name"), device));
    for (const auto& [name, line, value] : device.At("capacity").entries()) capacities.insert(name);
  }
}

// Returns the version of the API; empty if the slices cannot be read.
std::string ReadPools(Cluster& cluster, Fleet& fleet, NodePools& pools) {
  const std::string fields = fmt::format(
      "{{metadata: {{name, annotations: {{nvidia.com/ndp.writer}}}}, spec: {{nodeName, pool: "
      "{{generation}}, devices: {{name, {0}, basic: {{{0}}}}}}}}}",
      kDeviceFields);
  for (const char* version : {"v1", "v1beta2", "v1beta1"}) {
    const kube::ApiResponse slices =
        cluster.ForEach("resource slices",
                        fmt::format("{}/{}/resourceslices?limit=500&fieldSelector=spec.driver%3D{}",
                                    kDraApi, version, report::kDraDriver),
                        fields, [&](const doc::Value& slice) {
                          const NodeGpus* const node = fleet.NodeOf(slice);
                          if (node != nullptr && node->allocatable() == 0)
                            AddSlice(slice, pools[node->name], fleet.capacities);
                        });
    if (slices.ok()) return version;
    if (slices.status == 404) continue;
    fleet.unknown.push_back("which nodes use DRA: " + slices.error);
    for (NodeGpus& node : fleet.nodes) node.knows_api = node.allocatable() > 0;
    break;
  }
  return "";
}

// The resource under which the device plugin lists a device with this name in a slice, such as
// gpu-3-mig-1g10gb-19-0. Null if that is not clear.
NodeResource* ResourceOfDevice(const std::string& device, NodeGpus& node) {
  std::vector<NodeResource*> fitting;
  for (auto& [name, counts] : node.resources) {
    std::string profile = name.substr(name.find('/') + 1);
    std::erase(profile, '.');
    const bool is_mig = profile.starts_with("mig-");
    if (is_mig && device.contains(profile + "-")) return &counts;
    if (!is_mig && counts.withheld() > 0) fitting.push_back(&counts);
  }
  return fitting.size() == 1 ? fitting.front() : nullptr;
}

// Devices that claims have, but no slice lists: the node has gone back to the device plugin, or
// shares its GPUs in another way now. By node and name; false if it has only adminAccess.
using LeftDevices = std::map<std::pair<NodeGpus*, std::string>, bool>;

void AddClaim(const doc::Value& claim, Fleet& fleet, NodePools& pools, LeftDevices& left) {
  for (const doc::Value& result : ResultsOf(claim)) {
    NodeGpus* const node = fleet.NodeNamed(result.TextAt("pool"));
    if (node == nullptr || !MayHaveClaims(*node)) continue;
    node->claims_counted = true;
    const bool uses = result.At("adminAccess").AsBool() != true;
    const std::string name = result.TextAt("device");
    std::vector<SliceDevice>& devices = pools[node->name].devices;
    const auto device = std::ranges::find(devices, name, &SliceDevice::name);
    if (device != devices.end()) {
      if (uses) device->AddClaim(result);
      if (!device->held) continue;
    } else {
      left[{node, name}] |= uses;
    }
    for (const doc::Value& user : claim.At("status").At("reservedFor").items()) {
      if (user.TextAt("resource") != "pods") continue;
      node->waits_for[user.TextAt("uid")] =
          claim.At("metadata").TextAt("namespace") + "/" + user.TextAt("name");
    }
  }
}

// The device plugin lists all shares of such a device as Unhealthy. If it can be asked, it corrects
// `held`, because the device may be broken too.
void CountLeftDevice(const std::string& name, bool used, NodeGpus& node) {
  if (used) ++node.used;
  NodeResource* const counts = node.uses_dra ? nullptr : ResourceOfDevice(name, node);
  if (counts == nullptr) return;
  counts->held = std::min(counts->held + node.replicas, counts->withheld());
  if (!used) return;
  ++counts->used;
  ++counts->used_and_withheld;
}

kube::ApiResponse ForEachClass(Cluster& cluster, std::string_view version,
                               const std::function<void(const doc::Value&)>& each) {
  return cluster.ForEach(
      "device classes", fmt::format("{}/{}/deviceclasses?limit=500", kDraApi, version),
      "{metadata: {name, creationTimestamp}, spec: {selectors, extendedResourceName}}", each);
}

// We cannot evaluate selectors, but we know those that the chart writes.
ClassNeeds NeedsOfClass(std::string_view spec) {
  if (spec.contains(".?memoryEnforced.orValue(false)")) return ClassNeeds::kEnforcedShares;
  return spec.contains(".?memoryEnforced.hasValue()") ? ClassNeeds::kShares : ClassNeeds::kNothing;
}

// The name of the class that serves each resource name; nullopt if the classes cannot be read.
using ServingClasses = std::optional<std::map<std::string, std::string>>;

ServingClasses ReadServingClasses(Cluster& cluster, std::string_view version) {
  std::map<std::string, std::string> classes, times;
  const auto keep_newest = [&](const doc::Value& each) {
    const std::string resource = each.At("spec").TextAt("extendedResourceName");
    const std::string time = each.At("metadata").TextAt("creationTimestamp");
    if (resource.empty() || (classes.contains(resource) && time <= times[resource])) return;
    times[resource] = time;
    classes[resource] = each.At("metadata").TextAt("name");
  };
  return ForEachClass(cluster, version, keep_newest).ok() ? ServingClasses(classes) : std::nullopt;
}

void CountDevice(const SliceDevice& device, NodeResource& counts) {
  ++counts.capacity;
  counts.allocatable += device.tainted ? 0 : 1;
  counts.used += device.claimed ? 1 : 0;
  counts.used_and_withheld += device.claimed && device.tainted ? 1 : 0;
  counts.held += device.held ? 1 : 0;
}

void CountPool(NodePool& pool, const ServingClasses& classes, NodeGpus& node, Fleet& fleet) {
  node.uses_dra = true;
  node.offers_all = pool.is_of_ndp;
  node.replicas = 1;
  node.resources.clear();  // the kubelet keeps those of the device plugin for some minutes
  node.devices = std::move(pool.devices);
  std::erase_if(node.devices,
                [](const SliceDevice& each) { return !each.exists && !each.claimed; });
  for (const SliceDevice& device : node.devices) {
    const std::string class_name(device.is_mig ? kMigClass : kGpuClass);
    std::string resource = device.resource;
    if (classes && !resource.empty() && !classes->contains(resource))
      fleet.without_class.insert(std::exchange(resource, ""));
    // NVIDIA's class for all GPUs also serves a resource name.
    for (const auto& [served, by] : classes.value_or(ServingClasses::value_type())) {
      if (resource.empty() && by == class_name) resource = served;
    }
    CountDevice(device, node.resources[resource.empty() ? class_name : resource]);
    CountDevice(device, node.classes[class_name]);
    node.used += device.claimed ? 1 : 0;
  }
}

}  // namespace

void ReadDraNodes(Cluster& cluster, Fleet& fleet) {
  if (std::ranges::none_of(fleet.nodes, MayHaveClaims)) return;
  NodePools pools;
  const auto has_plugin = [](const NodeGpus& node) { return node.allocatable() > 0; };
  const std::string version =
      std::ranges::all_of(fleet.nodes, has_plugin) ? "v1" : ReadPools(cluster, fleet, pools);
  if (version.empty()) return;
  const bool has_slices = !pools.empty();

  LeftDevices left;
  const kube::ApiResponse claims = cluster.ForEach(
      "resource claims", fmt::format("{}/{}/resourceclaims?limit=500", kDraApi, version),
      "{metadata: {name, namespace}, status: {reservedFor, allocation: {devices: {results: "
      "{driver, pool, device, adminAccess, consumedCapacity}}}}}",
      [&](const doc::Value& claim) { AddClaim(claim, fleet, pools, left); });
  // Without slices, the cluster may never have had a claim, and its users need no right to them.
  if (!claims.ok() && has_slices) {
    fleet.knows_used = false;
    fleet.unknown.push_back("which GPUs claims hold: " + claims.error);
  }
  std::erase_if(pools, [](const auto& each) { return each.second.devices.empty(); });
  const ServingClasses classes =
      pools.empty() ? std::nullopt : ReadServingClasses(cluster, version);
  for (NodeGpus& node : fleet.nodes) {
    if (const auto pool = pools.find(node.name); pool != pools.end())
      CountPool(pool->second, classes, node, fleet);
  }
  for (const auto& [device, used] : left) CountLeftDevice(device.second, used, *device.first);
}

void ReadClaimsOfPod(Cluster& cluster, PodFacts& facts) {
  const std::vector<doc::Value>& named = facts.pod.At("spec").At("resourceClaims").items();
  if (named.empty()) return;
  std::set<std::string> classes;
  const auto add_class = [&](const doc::Value& each) {
    const std::string name = each.At("metadata").TextAt("name"),
                      spec = doc::ToJson(each.At("spec"));
    classes.insert(name);
    if (spec.contains(report::kDraDriver)) facts.gpu_classes[name] = NeedsOfClass(spec);
  };
  const bool knows_classes = ForEachClass(cluster, "v1", add_class).ok();
  for (const doc::Value& entry : named) {
    const doc::Value& statuses = facts.pod.At("status").At("resourceClaimStatuses");
    PodClaim claim{.name = entry.TextAt("resourceClaimName"),
                   .template_name = entry.TextAt("resourceClaimTemplateName")};
    if (claim.name.empty()) {
      claim.name =
          kube::ItemWith(statuses, "name", entry.TextAt("name")).TextAt("resourceClaimName");
    }
    if (!claim.name.empty()) {
      kube::ApiResponse read = cluster.Get(
          "a claim", fmt::format("{}/v1/namespaces/{}/resourceclaims/{}", kDraApi,
                                 kube::CheckedName(facts.pod.At("metadata").TextAt("namespace")),
                                 kube::CheckedName(claim.name)));
      claim.is_missing = read.status == 404;
      if (read.ok()) {
        claim.object = std::move(read.body);
      } else if (!claim.is_missing) {
        facts.unknown.push_back(fmt::format("claim {}: {}", claim.name, read.error));
      }
    }
    const doc::Value& allocation = claim.object.At("status").At("allocation");
    facts.may_have_allocated_claim |= claim.object.is_null()
                                          ? !claim.name.empty() && !claim.is_missing
                                          : !allocation.At("devices").At("results").items().empty();
    bool of_gpus = claim.object.is_null() || !ResultsOf(claim.object).empty();
    for (const doc::Value& request : RequestsOf(claim.object)) {
      const std::string name = request.TextAt("deviceClassName");
      if (knows_classes && !classes.contains(name)) claim.missing_class = name;
      of_gpus |= !classes.contains(name) || facts.gpu_classes.contains(name);
    }
    if (of_gpus) facts.claims.push_back(std::move(claim));
  }
}

}  // namespace ndp::kubectl
