// What the kubelet gets: the device list, and the answer to Allocate. Any thread.
#pragma once

#include <random>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "deviceplugin/resource_view.h"

namespace v1beta1 {
class ContainerAllocateResponse;
class ListAndWatchResponse;
}  // namespace v1beta1

namespace ndp::deviceplugin {

void FillList(const ResourceView& view, v1beta1::ListAndWatchResponse& list);

// Adds what a container with these devices needs to `answer`; nothing if there are no ids. Each
// device is added once, in the order of their indices, because the kubelet's order is random.
// `random` is for the name of the CDI annotation.
//
// kNotFound: the resource does not have an id. kInvalidArgument: more replicas than the settings
// allow. kUnavailable: the container would get no GPU or the wrong one. An Unhealthy device is
// handed out: the kubelet picks Healthy ones, so it has just failed, and a refusal would reject the
// pod permanently. Returns the UUIDs of such devices.
Result<std::vector<std::string>> Allocate(const ResourceView& view,
                                          std::span<const std::string_view> ids,
                                          std::mt19937_64& random,
                                          v1beta1::ContainerAllocateResponse& answer);

}  // namespace ndp::deviceplugin
