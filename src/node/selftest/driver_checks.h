// Checks what ndp believes about NVML, and finds the GPUs for the later checks.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "health/memory_use.h"
#include "report/node_report.h"
#include "selftest/active_plan.h"
#include "selftest/selftest.h"

namespace ndp::selftest {

struct FoundMigDevice {
  std::string uuid, profile;
  std::string place;  // the same if the device is created again in its place; only for --change
};

struct FoundGpu {
  unsigned index = 0;
  std::string uuid, pci_bus_id;
  bool has_mig = false, mig_on = false, mig_pending = false;
  std::vector<FoundMigDevice> mig_devices;
  health::MemoryFacts memory;
  GpuTraits traits;
  // Only for --change: the GPU instances with their places, and why they could not be made again.
  std::string mig_instances, mig_obstacle;

  std::string name() const { return "GPU " + std::to_string(index); }
  // By its index, UUID or PCI address.
  bool IsCalled(const std::string& text) const;
};

struct FoundMachine {
  std::string platform;        // inventory::PlatformName
  std::vector<FoundGpu> gpus;  // those that have passed
};

// Not set if the driver cannot be used, or has no GPU.
std::optional<FoundMachine> CheckDriver(const SelftestOptions& options, Checklist& list);

struct PolledGpus {
  std::vector<CheckResult> health;  // of each GPU, as CheckDriver judges it; named like the GPU
  report::NodeReport degraded;      // only the conditions: GPUs that work worse than they should
};
Result<PolledGpus> PollGpus(const SelftestOptions& options, const std::vector<FoundGpu>& gpus);

// As it is now, in a new session.
Result<FoundGpu> ReadGpuAgain(const SelftestOptions& options, const FoundGpu& gpu);

inline constexpr char kKernelLogStep[] =
    "look for NVRM messages in the kernel log (dmesg); drain and reboot the node";

}  // namespace ndp::selftest
