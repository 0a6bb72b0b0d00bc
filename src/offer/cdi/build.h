// Finds out what containers need on this machine and describes it in CDI specifications. Reads
// files, but changes none. One thread.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "cdi/options.h"
#include "cdi/spec.h"
#include "inventory/machine_state.h"
#include "os/host_fs.h"

namespace ndp::cdi {

struct Built {
  // One for each class that has devices, in the order of names in an answer to Allocate.
  std::vector<Spec> specs;
  // Why devices have no entry, by their ID in the kubelet.
  std::map<std::string, std::string, std::less<>> troubles;
  // Why no GPU has an entry; empty if that is not so.
  std::string gpu_trouble, gpu_trouble_step;
  // About files that are left out.
  std::vector<std::string> warnings;

  const Spec* Find(std::string_view device_class) const;
  bool operator==(const Built&) const = default;
};

// `driver`: the driver root as this process sees it. `host`: where /sys and /proc are.
Built Build(const CdiOptions& options, const inventory::MachineState& machine,
            const os::HostFs& driver, const os::HostFs& host);

}  // namespace ndp::cdi
