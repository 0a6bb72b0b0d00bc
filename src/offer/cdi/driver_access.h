// The update's one decision on how containers get their GPUs: asks delivery.h, reports what is
// missing, and finds the files of the strategy driver-mounts. Loop thread only.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "cdi/cuda_links.h"
#include "cdi/delivery.h"
#include "cdi/devices.h"
#include "cdi/driver_mounts.h"
#include "cdi/lost_gpu.h"
#include "cdi/options.h"
#include "cdi/spec.h"
#include "os/file_snapshot.h"
#include "resources/inputs.h"

namespace ndp::cdi {

struct DriverAccess {
  // Pods of both APIs can be on the node, but new ones come through only one.
  Delivery delivery;  // of the device plugin
  Delivery of_claims;
  bool uses_dra = false;
  std::uint64_t version = 0;  // grows with each decision, so at least with each poll
  const Delivery& in_use() const { return uses_dra ? of_claims : delivery; }

  // Null unless containers get the driver by mounts; the same object if the mounts are the same.
  std::shared_ptr<const std::vector<Mount>> mounts;
  std::vector<std::string> device_nodes;  // GDRCopy, GDS, MOFED; container paths; with mounts
  // Both by the UUID of a GPU.
  std::map<std::string, std::vector<std::string>> render_nodes;
  std::map<std::string, Mount> profiles;  // see CudaLinks
  CdiOptions cdi_options;                 // set if it needs CDI files

  // The choice of `auto` can change, but a container restarts with the answer that it once got.
  // So these two are also set while a pod has such an answer.
  std::shared_ptr<const std::vector<Mount>> known_mounts;
  bool needs_cdi_files = false;
  bool pods_have_limits = false;  // a pod has the CDI name of a share with a memory limit
};

// What is known to keep pods from their GPUs with settings that are not in use. Changes no file.
std::vector<Condition> FindLacks(const config::Settings& settings,
                                 const inventory::MachineState& machine, const NodeFacts& facts,
                                 config::Api api);

class DriverAccessFinder {
 public:
  // Reports the source "driver-files". While the driver's files are missing, every call looks
  // again. `facts` must be a new object if the settings or the machine have changed.
  const DriverAccess& Update(const resources::Inputs& in, std::shared_ptr<const NodeFacts> facts,
                             bool uses_dra = false);

 private:
  void Decide(const resources::Inputs& in);
  void FindMounts(const resources::Inputs& in, bool are_offered);
  void SearchMounts();
  void ReadStoredAnswers(const resources::Inputs& in);

  struct Reasons {  // for a new decision
    std::shared_ptr<const NodeFacts> facts;
    bool uses_dra = false;
    bool pods_have_mounts = false, pods_have_cdi_names = false;
    bool has_plugin_directory = false, has_links = false;
    GpuAnswers answers = GpuAnswers::kAll;
    bool operator==(const Reasons&) const = default;
  };
  Reasons reasons_;
  std::vector<Condition> lacks_;  // of the last decision
  DriverAccess access_;
  struct Basis {  // what the mounts depend on, besides the driver's files
    std::shared_ptr<const inventory::MachineState> machine;
    CdiOptions options;
    CudaLinks links;
    std::string driver_root, host_root;  // as this process sees them
    bool operator==(const Basis&) const = default;
  };
  Basis basis_;
  os::FileSnapshot searched_;  // the files from which the mounts were made
  std::vector<std::string> extra_nodes_;
  std::map<std::string, std::vector<std::string>> render_nodes_;
  std::vector<Condition> conditions_;
  bool has_seen_nodes_ = false;

  resources::PodDevices pods_;  // whose answers were read
  bool pods_have_mounts_ = false;
  bool pods_have_cdi_names_ = false;
};

}  // namespace ndp::cdi
