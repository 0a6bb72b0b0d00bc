// Which device ids pods hold, by resource, also those of other device plugins. Plain data.
#pragma once

#include <filesystem>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"

namespace ndp::resources {

class PodDevices {
 public:
  // `pod`: its UID, or in an answer of the kubelet its "namespace/name".
  void Add(std::string_view resource, std::string_view id, std::string_view pod = {},
           bool has_pipe = false);
  // Only in an answer of the kubelet: the name of a container that holds a device, by its UUID.
  void AddContainer(std::string_view id, const std::string& name);
  const std::map<std::string, std::string>& containers() const { return containers_; }

  bool Holds(std::string_view resource, std::string_view id) const;
  // Whether the pod got the resource's MPS pipe with this id. Only the checkpoint tells that.
  bool HasPipe(const std::string& resource, const std::string& id) const;
  // Ascending, each with its pod.
  using PodsById = std::map<std::string, std::string, std::less<>>;
  const PodsById& Ids(std::string_view resource) const;
  // Full names, ascending.
  std::vector<std::string> ResourceNames() const;
  // The resources under which pods hold the device or a replica of it, ascending. What a pod holds
  // under one name must not be handed out under another.
  std::vector<std::string> ResourcesHolding(std::string_view uuid) const;

  // All devices of the pods that have one of them in `listed`. The kubelet's answers leave out the
  // devices of init containers.
  PodDevices OfPodsIn(const PodDevices& listed) const;

  bool operator==(const PodDevices&) const = default;

 private:
  std::map<std::string, PodsById, std::less<>> by_resource_;
  std::map<std::string, std::string> containers_;
  std::set<std::pair<std::string, std::string>> with_pipe_;  // resource and id
};

// A file in the kubelet's plugin directory.
inline constexpr std::string_view kCheckpoint = "kubelet_internal_checkpoint";
Result<std::string> ReadCheckpoint(const std::filesystem::path& directory);

// What one container has of one resource.
struct CheckpointEntry {
  std::string pod;  // UID
  std::string container;
  std::string resource;
  std::vector<std::string> ids;
  std::optional<std::string> answer;  // to Allocate, serialized; not set if it is not valid base64
};

struct Checkpoint {
  std::vector<CheckpointEntry> entries;
  // By resource: a registered device whose ID has none of our forms, so another plugin owns it.
  std::map<std::string, std::string> foreign_devices;
  // The resources that had a Healthy device in the kubelet's latest list, from any plugin.
  std::set<std::string> allocatable;

  PodDevices Devices() const;
};
inline const Checkpoint kEmptyCheckpoint;

// Only the kubelet can compute the checksum, so it is not checked. kInvalidArgument: the text is
// something else.
Result<Checkpoint> DecodeCheckpoint(std::string_view json);
// The same, for a caller that needs only the devices.
Result<PodDevices> ParseCheckpoint(std::string_view json);

}  // namespace ndp::resources
