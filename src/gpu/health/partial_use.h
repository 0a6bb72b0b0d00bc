// The use of the parts of a GPU: its MIG devices, and the pods that share it. Any thread.
#pragma once

#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "inventory/machine_state.h"
#include "nvml/driver.h"
#include "os/host_fs.h"

namespace ndp::health {

// UIDs of pods, by the UUID of their GPU.
using PodsByGpu = std::map<std::string, std::vector<std::string>>;

using MemoryByMig = std::map<std::string, nvml::MigMemory>;  // by the UUID of the MIG device
using UseByPod = std::map<std::string, nvml::ProcessUse>;    // by UID

struct PartialUse {
  MemoryByMig mig;
  UseByPod pods;
};

// Blocks on the driver. Devices that cannot be read are left out.
MemoryByMig ReadMigMemory(nvml::Driver& driver, const std::string& pci_bus_id,
                          std::span<const inventory::MigDevice> devices);

// Adds up the processes of each of `pods`, which it finds by /proc/PID/cgroup. A pod without a
// known process is left out, because we may just not see it. `gpu_load`: of the whole GPU, in
// percent.
UseByPod SumByPod(const nvml::UseByPid& processes, std::span<const std::string> pods,
                  std::optional<unsigned> gpu_load, const os::HostFs& host);

}  // namespace ndp::health
