#include "resources/device_pool.h"

#include <algorithm>

#include "base/result.h"
#include "base/text.h"

namespace ndp::resources {

DevicePool::DevicePool(std::vector<PoolDevice> devices) : devices_(std::move(devices)) {
  for (const PoolDevice& device : devices_) {
    by_uuid_.emplace(device.uuid, offsets_.size() - 1);
    offsets_.push_back(offsets_.back() + static_cast<std::uint32_t>(device.slots()));
    if (device.mig || device.replicas > 0) exclusive_ = false;
  }
}

std::optional<std::uint32_t> DevicePool::Find(std::string_view id) const {
  const std::size_t colon = id.rfind(':');
  if (colon != std::string_view::npos && colon > 0 && id[colon - 1] == ':') {
    const auto shared = by_uuid_.find(id.substr(0, colon - 1));
    const std::string_view text = id.substr(colon + 1);
    const std::uint64_t replica = ParseUnsigned(text).value_or(UINT64_MAX);
    const bool leading_zero = text.size() > 1 && text[0] == '0';
    if (shared != by_uuid_.end() && !leading_zero &&
        replica < static_cast<std::uint64_t>(devices_[shared->second].replicas)) {
      return offsets_[shared->second] + static_cast<std::uint32_t>(replica);
    }
  }
  const auto whole = by_uuid_.find(id);
  if (whole == by_uuid_.end() || devices_[whole->second].replicas > 0) return std::nullopt;
  return offsets_[whole->second];
}

std::size_t DevicePool::DeviceOf(std::uint32_t slot) const {
  NDP_CHECK(slot < size());
  const auto it = std::ranges::upper_bound(offsets_, slot);
  return static_cast<std::size_t>(it - offsets_.begin()) - 1;
}

std::string DevicePool::Id(std::uint32_t slot) const {
  const std::size_t index = DeviceOf(slot);
  const PoolDevice& device = devices_[index];
  if (device.replicas == 0) return device.uuid;
  return device.uuid + "::" + std::to_string(slot - offsets_[index]);
}

}  // namespace ndp::resources
