#include "resources/pod_devices.h"

#include <algorithm>
#include <set>

#include "base/ids.h"
#include "base/text.h"
#include "doc/json.h"
#include "os/host_fs.h"

namespace ndp::resources {
namespace {

// DeviceIDs is {"<NUMA node, -1: none>": [id, …]}; kubelets before 1.20 wrote a plain list.
std::vector<std::string> IdsOfEntry(const doc::Value& ids) {
  std::vector<std::string> all;
  for (const doc::Value& id : ids.items()) all.push_back(id.Text());
  for (const auto& node : ids.entries()) {
    for (const doc::Value& id : node.value.items()) all.push_back(id.Text());
  }
  return all;
}

}  // namespace

void PodDevices::Add(std::string_view resource, std::string_view id, std::string_view pod,
                     bool has_pipe) {
  if (resource.empty() || id.empty()) return;
  auto at = by_resource_.find(resource);
  if (at == by_resource_.end()) at = by_resource_.try_emplace(std::string(resource)).first;
  const bool is_new = at->second.emplace(id, pod).second;
  if (is_new && has_pipe) with_pipe_.emplace(resource, id);
}

void PodDevices::AddContainer(std::string_view id, const std::string& name) {
  if (!name.empty()) containers_.emplace(StripReplica(id), name);
}

bool PodDevices::Holds(std::string_view resource, std::string_view id) const {
  return Ids(resource).contains(id);
}

bool PodDevices::HasPipe(const std::string& resource, const std::string& id) const {
  return with_pipe_.contains({resource, id});
}

const PodDevices::PodsById& PodDevices::Ids(std::string_view resource) const {
  static const PodsById none;
  const auto at = by_resource_.find(resource);
  return at == by_resource_.end() ? none : at->second;
}

std::vector<std::string> PodDevices::ResourceNames() const {
  std::vector<std::string> names;
  for (const auto& [name, ids] : by_resource_) names.push_back(name);
  return names;
}

std::vector<std::string> PodDevices::ResourcesHolding(std::string_view uuid) const {
  std::vector<std::string> names;
  for (const auto& [name, ids] : by_resource_) {
    const bool holds = std::ranges::any_of(
        ids, [uuid](const auto& held) { return StripReplica(held.first) == uuid; });
    if (holds) names.push_back(name);
  }
  return names;
}

PodDevices PodDevices::OfPodsIn(const PodDevices& listed) const {
  std::set<std::string_view> pods;
  for (const auto& [name, ids] : by_resource_) {
    for (const auto& [id, pod] : ids) {
      if (listed.Holds(name, id)) pods.insert(pod);
    }
  }
  PodDevices held;
  for (const auto& [name, ids] : by_resource_) {
    for (const auto& [id, pod] : ids) {
      if (pods.contains(pod)) held.Add(name, id, pod, HasPipe(name, id));
    }
  }
  return held;
}

Result<std::string> ReadCheckpoint(const std::filesystem::path& directory) {
  // It has the lists of all resources, each of up to 4 MiB, and every answer of Allocate.
  return os::HostFs(directory).Read(kCheckpoint, /*limit=*/256 << 20);
}

Result<Checkpoint> DecodeCheckpoint(std::string_view json) {
  NDP_TRY(const doc::Value document, doc::ParseJson(json));
  const doc::Value* data = document.Find("Data");
  if (data == nullptr || !data->is_map()) {
    return Error(Code::kInvalidArgument, "no map 'Data': not a device manager's checkpoint");
  }
  Checkpoint checkpoint;
  for (const auto& resource : data->At("RegisteredDevices").entries()) {
    if (!resource.value.items().empty()) checkpoint.allocatable.insert(resource.key);
    for (const doc::Value& id : resource.value.items()) {
      if (!IsOwnIdForm(id.Text())) checkpoint.foreign_devices.try_emplace(resource.key, id.Text());
    }
  }
  const doc::Value* entries = data->Find("PodDeviceEntries");
  if (entries == nullptr || entries->is_null()) return checkpoint;  // no pod holds anything
  if (!entries->is_list()) {
    return Error(Code::kInvalidArgument,
                 "Data.PodDeviceEntries is not a list: not a device manager's checkpoint");
  }
  for (const doc::Value& entry : entries->items()) {
    const doc::Value* resource = entry.Find("ResourceName");
    const doc::Value* ids = entry.Find("DeviceIDs");
    if (resource == nullptr || ids == nullptr) {
      return Error(Code::kInvalidArgument,
                   "an entry of Data.PodDeviceEntries has no ResourceName or no DeviceIDs");
    }
    checkpoint.entries.push_back({.pod = entry.TextAt("PodUID"),
                                  .container = entry.TextAt("ContainerName"),
                                  .resource = resource->Text(),
                                  .ids = IdsOfEntry(*ids),
                                  .answer = FromBase64(entry.TextAt("AllocResp"))});
  }
  return checkpoint;
}

PodDevices Checkpoint::Devices() const {
  PodDevices held;
  for (const CheckpointEntry& entry : entries) {
    const bool has_replica = std::ranges::any_of(
        entry.ids, [](const std::string& id) { return StripReplica(id) != id; });
    // Protobuf stores the name of a variable as plain text.
    const bool has_pipe =
        has_replica && entry.answer && entry.answer->contains("CUDA_MPS_PIPE_DIRECTORY");
    for (const std::string& id : entry.ids) held.Add(entry.resource, id, entry.pod, has_pipe);
  }
  return held;
}

Result<PodDevices> ParseCheckpoint(std::string_view json) {
  NDP_TRY(const Checkpoint checkpoint, DecodeCheckpoint(json));
  return checkpoint.Devices();
}

}  // namespace ndp::resources
