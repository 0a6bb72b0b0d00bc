#include "kubectl/dra.h"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>
#include <utility>

#include "doc/json.h"
#include "kube/object.h"
#include "report/dra_files.h"

namespace ndp::kubectl {
namespace {

constexpr char kDraApi[] = "/apis/resource.k8s.io";

struct SliceDevice {
  std::string name;
  std::string resource;  // that ndp's configuration gives it; empty before Kubernetes 1.36
  bool is_mig = false;
  bool tainted = false;
  bool exists = true;  // NVIDIA's driver can list all MIG devices that it could create
  bool claimed = false;
};

struct NodePool {
  std::int64_t generation = -1;
  bool is_of_ndp = false;
  std::vector<SliceDevice> devices;
};

using NodePools = std::map<std::string, NodePool>;  // by the name of the node, which the pool has

void AddSlice(const doc::Value& slice, NodePool& pool) {
  const std::int64_t generation = slice.At("spec").At("pool").At("generation").AsInt().value_or(0);
  if (generation < pool.generation) return;
  if (generation > pool.generation) pool = {.generation = generation};
  pool.is_of_ndp |= !slice.At("metadata").At("annotations").entries().empty();
  for (const doc::Value& listed : slice.At("spec").At("devices").items()) {
    const doc::Value& device = listed.Find("basic") != nullptr ? listed.At("basic") : listed;
    const std::string type = device.At("attributes").At("type").TextAt("string");
    if (type == "vfio") continue;  // another form of a GPU in the list
    const auto blocks = [](const doc::Value& taint) { return taint.TextAt("effect") != "None"; };
    pool.devices.push_back(
        {.name = listed.TextAt("name"),
         .resource = device.At("attributes").At("resourceName").TextAt("string"),
         .is_mig = type == "mig",
         .tainted = std::ranges::any_of(device.At("taints").items(), blocks),
         .exists = type != "mig" || device.At("consumesCounters").items().empty()});
  }
}

// Returns the version of the API; empty if the slices cannot be read.
std::string ReadPools(Cluster& cluster, Fleet& fleet, NodePools& pools) {
  constexpr char kOfDevice[] =
      "attributes: {type, resourceName}, taints: {effect}, consumesCounters: {counterSet}";
  const std::string fields = fmt::format(
      "{{metadata: {{name, annotations: {{nvidia.com/ndp.writer}}}}, spec: {{nodeName, pool: "
      "{{generation}}, devices: {{name, {0}, basic: {{{0}}}}}}}}}",
      kOfDevice);
  for (const char* version : {"v1", "v1beta2", "v1beta1"}) {
    const kube::ApiResponse slices =
        cluster.ForEach("resource slices",
                        fmt::format("{}/{}/resourceslices?limit=500&fieldSelector=spec.driver%3D{}",
                                    kDraApi, version, report::kDraDriver),
                        fields, [&](const doc::Value& slice) {
                          const NodeGpus* const node = fleet.NodeOf(slice);
                          if (node != nullptr && node->allocatable() == 0)
                            AddSlice(slice, pools[node->name]);
                        });
    if (slices.ok()) return version;
    if (slices.status == 404) continue;
    fleet.unknown.push_back("which nodes use DRA: " + slices.error);
    break;
  }
  return "";
}

void MarkClaimed(const doc::Value& claim, NodePools& pools) {
  for (const doc::Value& result : ResultsOf(claim)) {
    const auto pool = pools.find(result.TextAt("pool"));
    if (pool == pools.end() || result.At("adminAccess").AsBool() == true) continue;
    for (SliceDevice& device : pool->second.devices)
      device.claimed |= device.name == result.TextAt("device");
  }
}

kube::ApiResponse ForEachClass(Cluster& cluster, std::string_view version,
                               const std::function<void(const doc::Value&)>& each) {
  return cluster.ForEach(
      "device classes", fmt::format("{}/{}/deviceclasses?limit=500", kDraApi, version),
      "{metadata: {name, creationTimestamp}, spec: {selectors, extendedResourceName}}", each);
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
  counts.used_and_broken += device.claimed && device.tainted ? 1 : 0;
}

void CountPool(const NodePool& pool, const ServingClasses& classes, NodeGpus& node, Fleet& fleet) {
  node.uses_dra = true;
  node.offers_all = pool.is_of_ndp;
  node.replicas = 1;
  node.resources.clear();  // the kubelet keeps those of the device plugin for some minutes
  for (const SliceDevice& device : pool.devices) {
    if (!device.exists && !device.claimed) continue;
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
  const auto has_plugin = [](const NodeGpus& node) { return node.allocatable() > 0; };
  if (std::ranges::all_of(fleet.nodes, has_plugin)) return;
  NodePools pools;
  const std::string version = ReadPools(cluster, fleet, pools);
  std::erase_if(pools, [](const auto& each) { return each.second.devices.empty(); });
  if (version.empty() || pools.empty()) return;

  const kube::ApiResponse claims = cluster.ForEach(
      "resource claims", fmt::format("{}/{}/resourceclaims?limit=500", kDraApi, version),
      "{metadata: {name, namespace}, status: {allocation: {devices: {results: "
      "{driver, pool, device, adminAccess}}}}}",
      [&pools](const doc::Value& claim) { MarkClaimed(claim, pools); });
  fleet.knows_used = claims.ok();
  if (!claims.ok()) fleet.unknown.push_back("which GPUs claims hold: " + claims.error);
  const ServingClasses classes = ReadServingClasses(cluster, version);
  for (NodeGpus& node : fleet.nodes) {
    if (const auto pool = pools.find(node.name); pool != pools.end())
      CountPool(pool->second, classes, node, fleet);
  }
}

void ReadClaimsOfPod(Cluster& cluster, PodFacts& facts) {
  const std::vector<doc::Value>& named = facts.pod.At("spec").At("resourceClaims").items();
  if (named.empty()) return;
  std::map<std::string, bool> classes;  // whether each selects GPUs
  const bool knows_classes = ForEachClass(cluster, "v1", [&classes](const doc::Value& each) {
                               classes[each.At("metadata").TextAt("name")] =
                                   doc::ToJson(each.At("spec")).contains(report::kDraDriver);
                             }).ok();
  for (const doc::Value& entry : named) {
    const doc::Value& statuses = facts.pod.At("status").At("resourceClaimStatuses");
    PodClaim claim{.name = entry.TextAt("resourceClaimName"),
                   .template_name = entry.TextAt("resourceClaimTemplateName")};
    if (claim.name.empty()) {
      claim.name =
          kube::ItemWith(statuses, "name", entry.TextAt("name")).TextAt("resourceClaimName");
    }
    if (!claim.name.empty()) {
      kube::ApiResponse read =
          cluster.Get("a claim", fmt::format("{}/v1/namespaces/{}/resourceclaims/{}", kDraApi,
                                             facts.pod.At("metadata").TextAt("namespace"),
                                             UrlEscaped(claim.name)));
      claim.is_missing = read.status == 404;
      if (read.ok()) {
        claim.object = std::move(read.body);
      } else if (!claim.is_missing) {
        facts.unknown.push_back(fmt::format("claim {}: {}", claim.name, read.error));
      }
    }
    bool of_gpus = claim.object.is_null() || !ResultsOf(claim.object).empty();
    for (const doc::Value& request : RequestsOf(claim.object)) {
      const std::string name = request.TextAt("deviceClassName");
      const auto found = classes.find(name);
      if (knows_classes && found == classes.end()) claim.missing_class = name;
      of_gpus |= found == classes.end() || found->second;
    }
    if (of_gpus) facts.claims.push_back(std::move(claim));
  }
}

}  // namespace ndp::kubectl
