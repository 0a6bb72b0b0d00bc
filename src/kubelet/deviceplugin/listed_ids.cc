#include "deviceplugin/listed_ids.h"

#include <algorithm>
#include <span>

#include "base/ids.h"

namespace ndp::deviceplugin {

void UnhealthyAtKubelet::OnSent(const ResourceView& view, MonoTime now) {
  std::map<std::string, MonoTime, std::less<>> next;
  for (const ListedDevice& device : view.devices()) {
    if (!device.healthy) next.emplace(device.id, Since(device.id).value_or(now));
  }
  since_ = std::move(next);
}

void UnhealthyAtKubelet::OnAllocated(std::string_view uuid, MonoTime now) {
  for (auto& [id, since] : since_) {
    if (StripReplica(id) == uuid) since = now;
  }
}

std::optional<MonoTime> UnhealthyAtKubelet::Since(std::string_view id) const {
  const auto at = since_.find(id);
  if (at == since_.end()) return std::nullopt;
  return at->second;
}

Leaving StayingIds(const ResourceView* shown, const std::set<std::string_view>& offered,
                   const resources::PodDevices& held, std::string_view resource,
                   const UnhealthyAtKubelet& unhealthy, MonoTime now) {
  Leaving result;
  std::set<std::string_view> seen;
  const std::span<const ListedDevice> listed =
      shown == nullptr ? std::span<const ListedDevice>() : shown->devices();
  for (const ListedDevice& device : listed) {
    seen.insert(device.id);
    if (offered.contains(device.id)) continue;
    const bool is_held = held.Holds(resource, device.id);
    const auto since = unhealthy.Since(device.id);
    if (!is_held && since && now - *since >= kUnhealthyBeforeLeaving) continue;
    result.stay.push_back({.id = device.id,
                           .healthy = false,
                           .reason = is_held ? Reason::kHeldByPod : Reason::kNotOffered,
                           .numa_node = device.numa_node});
    if (is_held || !since) continue;
    const MonoTime may_go = *since + kUnhealthyBeforeLeaving;
    if (!result.next || may_go < *result.next) result.next = may_go;
  }
  // An earlier process has listed them. Another device plugin may use the same resource name, with
  // ids of other forms.
  for (const auto& [id, pod] : held.Ids(resource)) {
    if (offered.contains(id) || seen.contains(id) || !IsOwnIdForm(id)) continue;
    result.stay.push_back({.id = id, .healthy = false, .reason = Reason::kHeldByPod});
  }
  return result;
}

}  // namespace ndp::deviceplugin
