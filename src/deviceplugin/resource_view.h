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
#include "cdi/spec.h"
#include "config/settings.h"
#include "resources/device_pool.h"
#include "resources/pair_scores.h"
#include "resources/resources.h"

namespace ndp::deviceplugin {

// How containers get their devices: the settings, resolved for one resource.
struct AllocateOptions {
  bool envvar = true;
  bool volume_mounts = false;
  bool cdi_annotations = false;
  bool cdi_cri = false;
  // Strategy driver-mounts: the driver's files, one list for all resources. Null: another strategy.
  std::shared_ptr<const std::vector<cdi::Mount>> driver_mounts;

  bool ids_by_index = false;  // device-id-strategy
  // False while GPUs come or go: an index may mean another GPU then, so nothing is handed out by
  // index until the next scan is done.
  bool indices_valid = true;

  bool pass_device_specs = false;
  std::string dev_root = "/";              // on the host
  std::vector<std::string> control_nodes;  // container paths; those that exist

  bool gdrcopy = false;
  bool gds = false;
  bool mofed = false;
  std::vector<int> imex_channels;

  std::string mps_root;  // on the host; for units that are shared by MPS
  bool fail_requests_greater_than_one = false;

  std::vector<std::string> cdi_extras;  // qualified names, handed out with every device
  std::string cdi_annotation_prefix = "cdi.k8s.io/";

  bool operator==(const AllocateOptions&) const = default;
};

// One NVML device of the resource: a GPU or a MIG device, behind one id or several replicas.
struct Unit {
  std::string uuid;
  std::string index;  // "3", "3:1"
  int gpu = 0;        // position of the (parent) GPU in the pair scores
  int replicas = 0;   // 0: not shared
  bool mig = false;
  std::optional<resources::MpsShare> mps;  // set if its replicas are clients of an MPS daemon
  bool healthy = true;
  bool in_maintenance = false;            // then Allocate refuses it
  std::string cdi_name;                   // qualified; empty: container runtimes cannot resolve it
  std::vector<std::string> device_nodes;  // container paths
  // With a memory limit: instead of cdi_name, the names for 1, 2, … shares.
  std::vector<std::string> limited_cdi_names;

  bool operator==(const Unit&) const = default;
};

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
  AllocateOptions options;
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
