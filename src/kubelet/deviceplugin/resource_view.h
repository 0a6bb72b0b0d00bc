// One resource as its server shows it to the kubelet: an immutable snapshot with everything that an
// answer needs, so that no call waits for the driver, a file or a lock. Made on the loop, read by
// any thread.
#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/reasons.h"
#include "config/settings.h"
#include "deviceplugin/container_edits.h"
#include "resources/device_pool.h"
#include "resources/pair_scores.h"

namespace ndp::deviceplugin {

// One line of the kubelet's list. Some ids may belong to no unit: a device that is gone stays
// listed as Unhealthy while a pod holds it.
struct ListedDevice {
  std::string id;
  bool healthy = true;
  Reason reason;  // why it is not
  std::optional<int> numa_node;
  bool operator==(const ListedDevice&) const = default;
};

struct Resource {
  std::string name;         // "nvidia.com/gpu"
  std::vector<Unit> units;  // by index: the order of every answer
  std::vector<ListedDevice> devices;
  std::shared_ptr<const resources::PairScores> scores;  // null: all pairs are equal
  config::AllocationPolicy policy = config::AllocationPolicy::kDistributed;
  EditOptions options;
  // Whether the kubelet calls PreStartContainer. Then no container starts while we are away.
  bool pre_start = false;
  std::map<std::string, std::string> refused_starts;  // by id: why that call fails

  // Scores are compared as pointers: they are made once per machine state.
  bool operator==(const Resource&) const = default;
};

class ResourceView {
 public:
  explicit ResourceView(Resource resource);
  ResourceView(const ResourceView&) = delete;
  ResourceView& operator=(const ResourceView&) = delete;

  const Resource& resource() const { return resource_; }
  const std::string& name() const { return resource_.name; }
  const std::vector<ListedDevice>& devices() const { return resource_.devices; }
  const resources::DevicePool& pool() const { return pool_; }  // of the units, in their order
  const resources::PairScores& scores() const;

 private:
  const Resource resource_;
  const resources::DevicePool pool_;
};

// Whether a kubelet would see no difference between the two lists.
bool SameList(const ResourceView& a, const ResourceView& b);

}  // namespace ndp::deviceplugin
