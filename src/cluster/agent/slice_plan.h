// Which requests turn the ResourceSlices that a node has into those that it should have. Pure.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "doc/value.h"
#include "kube/api_client.h"

namespace ndp::agent {

// The node's pool of devices.
struct DevicePool {
  std::string node_name;
  std::string node_uid;
  std::string writer;  // for kWriterAnnotation, which only the first slice has
  // The list of devices of each slice. With no slice, ndp's own are deleted and others stay.
  std::vector<doc::Value> slices = {};
};

// The list of the slices that the driver gpu.nvidia.com has on the node.
std::string SlicesPath(const std::string& node_name);
std::string SliceName(const std::string& node_name, std::size_t index);

// At least one list. The devices of a GPU stay together, so that its fault changes one slice.
std::vector<doc::Value> CutIntoSlices(std::vector<doc::Value> devices);

// Whether a taint keeps pods off the device.
bool IsBlocked(const doc::Value& device);
// Whether several claims can have the device.
bool IsShared(const doc::Value& device);
// Ignores the order of keys, and the times that the server adds to taints.
bool AreSameDevices(const doc::Value& a, const doc::Value& b);
// Equal for the same devices.
std::size_t HashOfDevices(const doc::Value& devices);

// Of the list of slices; null if it is not there.
const doc::Value& FindSlice(const doc::Value& present, const std::string& name);

// To be sent in this order. `present` is the list of slices.
std::vector<kube::ApiRequest> PlanSlices(DevicePool pool, const doc::Value& present);
// Changes only the annotation of the first slice, which must be present.
kube::ApiRequest ChangeWriter(const DevicePool& pool, const doc::Value& present);
// A dry run that creates a slice with one device that is tainted and shared.
kube::ApiRequest TrialSlice(const DevicePool& pool);

}  // namespace ndp::agent
