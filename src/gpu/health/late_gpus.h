// GPUs that the kernel module has taken after ndp's start, and that NVML does not list. A container
// without privileges cannot create their device nodes, so they are probably not broken.
#pragma once

#include <set>
#include <string>

#include "base/conditions.h"
#include "inventory/machine_state.h"
#include "os/host_fs.h"

namespace ndp::health {

class LateGpus {
 public:
  void OnScan(const inventory::MachineState& found, const os::HostFs& host);
  bool Contains(const std::string& address) const { return late_.contains(address); }

  // Gives the GpuMissing of such a GPU its cause and cure. A new pod no longer finds the GPU late.
  static void Explain(Condition& missing);

 private:
  bool has_scanned_ = false;
  std::set<std::string> known_;  // PCI addresses of the first scan, and all that NVML has listed
  std::set<std::string> late_;
};

}  // namespace ndp::health
