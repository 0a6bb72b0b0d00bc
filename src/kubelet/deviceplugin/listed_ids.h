// Which device ids must stay on a resource's list although it does not offer them any more.
//
// A kubelet crashes if an id disappears that a pod holds or is just getting. So an id may go only
// when no pod holds it and the kubelet has had it as Unhealthy for a while. Pure; loop thread.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "deviceplugin/resource_view.h"
#include "resources/pod_devices.h"

namespace ndp::deviceplugin {

// Since when the kubelet has had ids of one resource as Unhealthy.
class UnhealthyAtKubelet {
 public:
  // The kubelet has got this list.
  void OnSent(const ResourceView& view, MonoTime now);
  // The kubelet has allocated the device all the same, so its time begins again.
  void OnAllocated(std::string_view uuid, MonoTime now);
  // The kubelet has started again, and has no list.
  void Forget() { since_.clear(); }
  std::optional<MonoTime> Since(std::string_view id) const;

 private:
  std::map<std::string, MonoTime, std::less<>> since_;
};

// How long the kubelet must have had an id as Unhealthy: it may be allocating it at this moment.
inline constexpr Duration kUnhealthyBeforeLeaving = std::chrono::seconds(10);

struct Leaving {
  std::vector<ListedDevice> stay;  // must still be listed, as Unhealthy
  std::optional<MonoTime> next;    // when the first of them may go, if no pod holds it
};

// Which ids must be listed besides those that are `offered`. `shown`: the last list that the
// kubelet may have got; null: none.
Leaving StayingIds(const ResourceView* shown, const std::set<std::string_view>& offered,
                   const resources::PodDevices& held, std::string_view resource,
                   const UnhealthyAtKubelet& unhealthy, MonoTime now);

}  // namespace ndp::deviceplugin
