// The devices of one resource as preferred allocation and Allocate see them, and the way from an ID
// in a request to one of them. Built once per resource; after that any thread may read it.
//
// Replica IDs are not stored: for 8 GPUs × 7,000 replicas they would be 5 MB of text.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace ndp::resources {

struct PoolDevice {
  std::string uuid;
  int gpu = 0;       // position of its GPU in PairScores
  int replicas = 0;  // 0: not shared, and its ID is the UUID; else IDs are <uuid>::0, <uuid>::1, …
  bool mig = false;
  int concerns = 0;            // devices with more are given out later
  bool programs_died = false;  // it comes last among equally good devices

  int slots() const { return replicas > 0 ? replicas : 1; }
  bool operator==(const PoolDevice&) const = default;
};

class DevicePool {
 public:
  DevicePool() = default;
  // The first devices win ties.
  explicit DevicePool(std::vector<PoolDevice> devices);

  const std::vector<PoolDevice>& devices() const { return devices_; }
  // Each ID has a slot, from 0 to size() - 1, by device and then by replica.
  std::uint32_t size() const { return offsets_.back(); }
  std::uint32_t FirstSlot(std::size_t device) const { return offsets_[device]; }
  // Only full GPUs, and none of them is shared.
  bool exclusive() const { return exclusive_; }

  // nullopt if the resource does not have the ID.
  std::optional<std::uint32_t> Find(std::string_view id) const;
  std::string Id(std::uint32_t slot) const;
  std::size_t DeviceOf(std::uint32_t slot) const;

 private:
  std::vector<PoolDevice> devices_;
  std::vector<std::uint32_t> offsets_{0};  // first slot of each device, and the end
  std::map<std::string, std::size_t, std::less<>> by_uuid_;
  bool exclusive_ = true;
};

}  // namespace ndp::resources
