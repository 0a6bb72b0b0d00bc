#include "deviceplugin/allocate.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "device_plugin.pb.h"
#include "deviceplugin/container_edits.h"

namespace ndp::deviceplugin {
namespace {

using v1beta1::ContainerAllocateResponse;
using Grants = std::vector<Grant>;

// A random (version 4) UUID.
std::string RandomUuid(std::mt19937_64& random) {
  const std::uint64_t high = (random() & ~0xF000ULL) | 0x4000ULL;
  const std::uint64_t low = (random() & ~(3ULL << 62)) | (2ULL << 62);
  return fmt::format("{:08x}-{:04x}-{:04x}-{:04x}-{:012x}", high >> 32, (high >> 16) & 0xFFFF,
                     high & 0xFFFF, low >> 48, low & 0xFFFFFFFFFFFFULL);
}

// The units behind the ids, by index, each once.
Result<Grants> FindGrants(const ResourceView& view, std::span<const std::string_view> ids) {
  std::vector<std::uint32_t> slots;
  for (const std::string_view id : ids) {
    const auto slot = view.pool().Find(id);
    if (!slot) {
      return Error(Code::kNotFound, fmt::format("unknown device id '{}': {} has {} other ids", id,
                                                view.name(), view.pool().size()));
    }
    slots.push_back(*slot);
  }
  std::ranges::sort(slots);
  slots.erase(std::ranges::unique(slots).begin(), slots.end());
  Grants grants;
  bool replicas = false;
  for (const std::uint32_t slot : slots) {
    const Unit* unit = &view.resource().units[view.pool().DeviceOf(slot)];
    replicas = replicas || unit->replicas > 0;
    if (!grants.empty() && grants.back().unit == unit) {
      ++grants.back().shares;
    } else {
      grants.push_back({.unit = unit});
    }
  }
  if (view.resource().options.fail_requests_greater_than_one && replicas && slots.size() > 1) {
    return Error(Code::kInvalidArgument,
                 fmt::format("maximum request size for the shared resource {} is 1; found {} "
                             "(failRequestsGreaterThanOne)",
                             view.name(), slots.size()));
  }
  return grants;
}

void FillAnswer(ContainerEdits edits, const EditOptions& options, std::mt19937_64& random,
                ContainerAllocateResponse& answer) {
  for (auto& [name, value] : edits.env) (*answer.mutable_envs())[name] = std::move(value);
  for (auto& each : edits.mounts) {
    v1beta1::Mount& mount = *answer.add_mounts();
    mount.set_container_path(std::move(each.container_path));
    mount.set_host_path(std::move(each.host_path));
    mount.set_read_only(each.read_only);
  }
  for (auto& each : edits.device_nodes) {
    v1beta1::DeviceSpec& node = *answer.add_devices();
    node.set_container_path(std::move(each.container_path));
    node.set_host_path(std::move(each.host_path));
    node.set_permissions("rw");
  }
  if (options.cdi_annotations && !edits.cdi_names.empty()) {
    (*answer.mutable_annotations())[fmt::format(
        "{}nvidia-device-plugin_{}", options.cdi_annotation_prefix, RandomUuid(random))] =
        fmt::format("{}", fmt::join(edits.cdi_names, ","));
  }
  if (!options.cdi_cri) return;
  for (std::string& name : edits.cdi_names) answer.add_cdi_devices()->set_name(std::move(name));
}

}  // namespace

void FillList(const ResourceView& view, v1beta1::ListAndWatchResponse& list) {
  list.mutable_devices()->Reserve(static_cast<int>(view.devices().size()));
  for (const ListedDevice& device : view.devices()) {
    v1beta1::Device& out = *list.add_devices();
    out.set_id(device.id);
    out.set_health(device.healthy ? "Healthy" : "Unhealthy");
    if (device.numa_node) out.mutable_topology()->add_nodes()->set_id(*device.numa_node);
  }
}

Result<std::vector<std::string>> Allocate(const ResourceView& view,
                                          std::span<const std::string_view> ids,
                                          std::mt19937_64& random,
                                          ContainerAllocateResponse& answer) {
  std::vector<std::string> unhealthy;
  if (ids.empty()) return unhealthy;
  const EditOptions& options = view.resource().options;
  NDP_TRY(const Grants grants, FindGrants(view, ids));
  NDP_TRY(ContainerEdits edits, EditsFor(view.name(), options, grants));
  FillAnswer(std::move(edits), options, random, answer);
  for (const Grant& each : grants) {
    if (!each.unit->healthy) unhealthy.push_back(each.unit->uuid);
  }
  return unhealthy;
}

}  // namespace ndp::deviceplugin
