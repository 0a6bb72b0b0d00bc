// Follows the node: reads its facts, asks delivery.h, reports what is missing, and finds the files
// of the strategy driver-mounts. Loop thread only.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "cdi/cuda_links.h"
#include "cdi/delivery.h"
#include "cdi/devices.h"
#include "cdi/driver_mounts.h"
#include "cdi/options.h"
#include "cdi/spec.h"
#include "resources/inputs.h"

namespace ndp::cdi {

struct DriverAccess {
  Delivery delivery;  // of the device plugin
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
};

class DriverAccessFinder {
 public:
  // Reports the source "driver-files". While the driver's files are missing, every call looks
  // again.
  const DriverAccess& Update(const resources::Inputs& in, bool uses_dra = false);

 private:
  void FindMounts(const resources::Inputs& in, bool are_offered);
  void ReadStoredAnswers(const resources::Inputs& in);

  struct Basis {  // what the mounts and conditions_ depend on
    std::shared_ptr<const inventory::MachineState> machine;
    CdiOptions options;
    ExtraClasses extras;
    std::string links_error;
    bool operator==(const Basis&) const = default;
  };
  Basis basis_;
  NodeFactsReader facts_;
  DriverAccess access_;
  std::vector<std::string> extra_nodes_;
  std::vector<Condition> conditions_;
  bool has_seen_nodes_ = false;

  resources::PodDevices pods_;  // whose answers were read
  bool pods_have_mounts_ = false;
  bool pods_have_cdi_names_ = false;
};

}  // namespace ndp::cdi
