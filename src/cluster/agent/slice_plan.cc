#include "agent/slice_plan.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <functional>
#include <iterator>
#include <utility>

#include "agent/election.h"
#include "doc/json.h"
#include "kube/object.h"
#include "report/dra_files.h"

namespace ndp::agent {
namespace {

constexpr char kSlices[] = "/apis/resource.k8s.io/v1/resourceslices";
// The limit of a slice in which a device has a taint.
constexpr std::size_t kDevicesPerSlice = 64;
// Names have two digits. No node has so many devices that it needs the last.
constexpr std::size_t kTrialIndex = 99;

std::string ParentOf(const doc::Value& device) {
  const doc::Value& attributes = device.At("attributes");
  return attributes.At(attributes.Find("parentUUID") ? "parentUUID" : "uuid").TextAt("string");
}

void Normalize(doc::Value& value) {
  std::erase_if(value.entries(), [](const doc::Value::Entry& entry) {
    const bool is_empty = entry.value.items().empty() && entry.value.entries().empty();
    return entry.key == "timeAdded" || (is_empty && entry.value.Text().empty());
  });
  std::ranges::sort(value.entries(), {}, &doc::Value::Entry::key);
  for (doc::Value::Entry& entry : value.entries()) Normalize(entry.value);
  for (doc::Value& item : value.items()) Normalize(item);
}

// A pod's tolerationSeconds count from this time, so another change must not renew it.
void KeepTaintTimes(doc::Value& devices, const doc::Value& before) {
  for (doc::Value& device : devices.items()) {
    const doc::Value& old = kube::ItemWith(before, "name", device.TextAt("name")).At("taints");
    doc::Value* taints = device.Find("taints");
    if (taints == nullptr) continue;
    for (doc::Value& taint : taints->items()) {
      const doc::Value& same = kube::ItemWith(old, "key", taint.TextAt("key"));
      if (same.At("effect") == taint.At("effect") && same.Find("timeAdded") != nullptr)
        taint.Set("timeAdded", same.At("timeAdded"));
    }
  }
}

void SetWriter(doc::Value& metadata, const std::string& writer) {
  doc::Value annotations = metadata.At("annotations");
  if (!annotations.is_map()) annotations = doc::Value::Map();
  annotations.Set(kWriterAnnotation, writer);
  metadata.Set("annotations", std::move(annotations));
}

// Creates the slice, or replaces the one whose resourceVersion is in `metadata`.
kube::ApiRequest SliceWrite(doc::Value metadata, doc::Value spec) {
  const bool exists = metadata.Find("resourceVersion") != nullptr;
  std::erase_if(metadata.entries(), [](const auto& entry) { return entry.key == "managedFields"; });
  std::string path = exists ? fmt::format("{}/{}", kSlices, metadata.TextAt("name")) : kSlices;
  return {.method = exists ? kube::ApiRequest::Method::kUpdate : kube::ApiRequest::Method::kCreate,
          .path = std::move(path),
          .body = doc::MapOf({{"apiVersion", "resource.k8s.io/v1"},
                              {"kind", "ResourceSlice"},
                              {"metadata", std::move(metadata)},
                              {"spec", std::move(spec)}})};
}

kube::ApiRequest PoolWrite(const DevicePool& pool, std::size_t index, std::int64_t generation,
                           doc::Value devices, const doc::Value& old) {
  doc::Value metadata =
      old.is_null() ? doc::MapOf({{"name", SliceName(pool.node_name, index)}}) : old.At("metadata");
  const doc::Value owner = doc::MapOf({{"apiVersion", "v1"},
                                       {"kind", "Node"},
                                       {"name", pool.node_name},
                                       {"uid", pool.node_uid},
                                       {"controller", true}});
  metadata.Set("ownerReferences", std::vector<doc::Value>(1, owner));
  if (index == 0) SetWriter(metadata, pool.writer);
  KeepTaintTimes(devices, old.At("spec").At("devices"));
  const std::size_t count = std::max<std::size_t>(pool.slices.size(), 1);
  return SliceWrite(std::move(metadata),
                    doc::MapOf({{"driver", report::kDraDriver},
                                {"nodeName", pool.node_name},
                                {"pool", doc::MapOf({{"name", pool.node_name},
                                                     {"generation", generation},
                                                     {"resourceSliceCount", count}})},
                                {"devices", std::move(devices)}}));
}

kube::ApiRequest SliceDeletion(const doc::Value& slice) {
  const doc::Value& metadata = slice.At("metadata");
  return {
      .method = kube::ApiRequest::Method::kDelete,
      .path = fmt::format("{}/{}", kSlices, metadata.TextAt("name")),
      .body = doc::MapOf(
          {{"preconditions", doc::MapOf({{"resourceVersion", metadata.At("resourceVersion")}})}})};
}

// Of the first `count` names that ndp uses on the node.
bool HasNameOfOurs(const doc::Value& slice, const std::string& node_name, std::size_t count) {
  const std::string name = slice.At("metadata").TextAt("name");
  for (std::size_t index = 0; index < count; ++index) {
    if (name == SliceName(node_name, index)) return true;
  }
  return false;
}

std::int64_t PoolNumber(const doc::Value& slice, std::string_view key) {
  return slice.At("spec").At("pool").At(key).AsInt().value_or(0);
}

}  // namespace

std::string SlicesPath(const std::string& node_name) {
  return fmt::format("{}?fieldSelector=spec.driver%3D{},spec.nodeName%3D{}", kSlices,
                     report::kDraDriver, node_name);
}

std::string SliceName(const std::string& node_name, std::size_t index) {
  return fmt::format("{}-{}-{:02}", node_name, report::kDraDriver, index);
}

std::vector<doc::Value> CutIntoSlices(std::vector<doc::Value> devices) {
  std::vector<doc::Value> slices(1, doc::Value::List());
  for (std::size_t begin = 0, end = 0; begin < devices.size(); begin = end) {
    const std::string gpu = ParentOf(devices[begin]);
    while (end < devices.size() && end - begin < kDevicesPerSlice && ParentOf(devices[end]) == gpu)
      ++end;
    if (slices.back().items().size() + (end - begin) > kDevicesPerSlice)
      slices.push_back(doc::Value::List());
    for (std::size_t i = begin; i < end; ++i) slices.back().Append(std::move(devices[i]));
  }
  return slices;
}

bool IsBlocked(const doc::Value& device) {
  return std::ranges::any_of(device.At("taints").items(), [](const doc::Value& taint) {
    return taint.TextAt("effect") == "NoSchedule" || taint.TextAt("effect") == "NoExecute";
  });
}

bool IsShared(const doc::Value& device) {
  return device.At("allowMultipleAllocations") == doc::Value(true);
}

bool AreSameDevices(const doc::Value& a, const doc::Value& b) {
  doc::Value first = a.items(), second = b.items();  // the server leaves out an empty list
  Normalize(first);
  Normalize(second);
  return first == second;
}

std::size_t HashOfDevices(const doc::Value& devices) {
  doc::Value list = devices.items();
  Normalize(list);
  return std::hash<std::string>()(doc::ToJson(list));
}

const doc::Value& FindSlice(const doc::Value& present, const std::string& name) {
  static const doc::Value none;
  for (const doc::Value& slice : present.items()) {
    if (slice.At("metadata").TextAt("name") == name) return slice;
  }
  return none;
}

std::vector<kube::ApiRequest> PlanSlices(DevicePool pool, const doc::Value& present) {
  const std::size_t count = pool.slices.size();
  std::int64_t generation = 0;
  for (const doc::Value& slice : present.items())
    generation = std::max(generation, PoolNumber(slice, "generation"));

  // The scheduler reads only the highest generation, and only when it has all of its slices. So
  // a change of several slices needs a new one.
  bool renew = false;
  std::vector<kube::ApiRequest> deletions;
  for (const doc::Value& slice : present.items()) {
    if (HasNameOfOurs(slice, pool.node_name, count)) continue;
    // The kubelet does not remove what NVIDIA's driver has left while ndp has the same name.
    if (count == 0 && !HasNameOfOurs(slice, pool.node_name, kTrialIndex)) continue;
    renew = renew || PoolNumber(slice, "generation") == generation;
    deletions.push_back(SliceDeletion(slice));
  }
  std::vector<bool> changed(count);
  for (std::size_t i = 0; i < count; ++i) {
    const doc::Value& old = FindSlice(present, SliceName(pool.node_name, i));
    changed[i] = !AreSameDevices(old.At("spec").At("devices"), pool.slices[i]);
    renew = renew || PoolNumber(old, "generation") != generation ||
            std::cmp_not_equal(PoolNumber(old, "resourceSliceCount"), count);
  }
  renew = renew || std::ranges::count(changed, true) > 1;

  std::vector<kube::ApiRequest> requests;
  for (std::size_t i = 0; i < count; ++i) {
    const doc::Value& old = FindSlice(present, SliceName(pool.node_name, i));
    const doc::Value& metadata = old.At("metadata");
    if (renew || changed[i] ||
        kube::ItemWith(metadata.At("ownerReferences"), "uid", pool.node_uid).is_null() ||
        (i == 0 && metadata.At("annotations").TextAt(kWriterAnnotation) != pool.writer)) {
      requests.push_back(
          PoolWrite(pool, i, generation + (renew ? 1 : 0), std::move(pool.slices[i]), old));
    }
  }
  std::ranges::move(deletions, std::back_inserter(requests));
  return requests;
}

kube::ApiRequest ChangeWriter(const DevicePool& pool, const doc::Value& present) {
  const doc::Value& first = FindSlice(present, SliceName(pool.node_name, 0));
  doc::Value metadata = first.At("metadata");
  SetWriter(metadata, pool.writer);
  return SliceWrite(std::move(metadata), first.At("spec"));
}

kube::ApiRequest TrialSlice(const DevicePool& pool) {
  const doc::Value taint = doc::MapOf({{"key", "gpu.nvidia.com/trial"}, {"effect", "NoSchedule"}});
  const doc::Value device = doc::MapOf({{"name", "trial"},
                                        {"allowMultipleAllocations", true},
                                        {"taints", std::vector<doc::Value>(1, taint)}});
  kube::ApiRequest request =
      PoolWrite(pool, kTrialIndex, 1, std::vector<doc::Value>(1, device), {});
  request.path += "?dryRun=All";
  return request;
}

}  // namespace ndp::agent
