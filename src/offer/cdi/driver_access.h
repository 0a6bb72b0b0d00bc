// How containers get the driver if not by CDI: from NVIDIA's container runtime, or as plain mounts
// in the answer to Allocate (strategy driver-mounts). Loop thread only.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "cdi/devices.h"
#include "cdi/driver_mounts.h"
#include "cdi/options.h"
#include "cdi/spec.h"
#include "resources/inputs.h"

namespace ndp::cdi {

// The device nodes in an answer. A container loses those that only NVIDIA's hook has added when
// systemd reloads. But it does not start if the answer has one that does not exist.
enum class PassedNodes { kNone, kThoseSeen, kAll };

struct DriverAccess {
  // For people: "driver-mounts", "no container runtime has put the driver …".
  std::string strategy, why;
  // Null unless containers get the driver by mounts; the same object if the mounts are the same.
  std::shared_ptr<const std::vector<Mount>> mounts;
  std::vector<std::string> device_nodes;  // GDRCopy, GDS, MOFED; container paths; with mounts
  PassedNodes passed_nodes = PassedNodes::kNone;
};

// The version of NVIDIA's container toolkit: "1.17.8". Empty if it is not under this root.
std::string ToolkitVersion(const os::HostFs& root);

class DriverAccessFinder {
 public:
  // Reports the source "driver-files". While the driver's files are missing, every call looks
  // again.
  const DriverAccess& Update(const resources::Inputs& in);

 private:
  void FindMounts(const resources::Inputs& in, const os::HostFs& driver, const os::HostFs& host);

  struct Basis {  // what mounts_ and conditions_ depend on
    std::shared_ptr<const inventory::MachineState> machine;
    CdiOptions options;
    ExtraClasses extras;
    CudaLinks links;
    bool operator==(const Basis&) const = default;
  };
  Basis basis_;
  DriverAccess access_;
  std::vector<Condition> conditions_;
  bool has_seen_nodes_ = false;
};

}  // namespace ndp::cdi
