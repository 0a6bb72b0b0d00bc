#include "deviceplugin/resource_view.h"

#include <algorithm>
#include <utility>

namespace ndp::deviceplugin {
namespace {

resources::DevicePool PoolOf(const std::vector<Unit>& units) {
  std::vector<resources::PoolDevice> devices;
  devices.reserve(units.size());
  for (const Unit& unit : units) {
    devices.push_back({.uuid = unit.uuid,
                       .gpu = unit.gpu,
                       .replicas = unit.replicas,
                       .mig = unit.mig,
                       .concerns = unit.concerns,
                       .programs_died = unit.programs_died});
  }
  return resources::DevicePool(std::move(devices));
}

}  // namespace

ResourceView::ResourceView(Resource resource)
    : resource_(std::move(resource)), pool_(PoolOf(resource_.units)) {}

const resources::PairScores& ResourceView::scores() const {
  static const resources::PairScores all_equal;
  return resource_.scores ? *resource_.scores : all_equal;
}

bool SameList(const ResourceView& a, const ResourceView& b) {
  // The kubelet does not get the reason.
  return std::ranges::equal(
      a.devices(), b.devices(), [](const ListedDevice& x, const ListedDevice& y) {
        return x.id == y.id && x.healthy == y.healthy && x.numa_node == y.numa_node;
      });
}

}  // namespace ndp::deviceplugin
