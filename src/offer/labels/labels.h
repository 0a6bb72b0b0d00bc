// The node labels of NVIDIA's gpu-feature-discovery. Any thread.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "config/settings.h"
#include "inventory/machine_state.h"
#include "os/host_fs.h"
#include "resources/resources.h"

namespace ndp::labels {

// The PCI classes of GPUs.
inline constexpr std::uint64_t kGraphicsClass = 0x030000;
inline constexpr std::uint64_t kComputeClass = 0x030200;

// One of NVIDIA's PCI devices, from /sys.
struct PciDevice {
  std::string address;  // as Gpu::pci_bus_id
  std::uint64_t pci_class = 0;
  std::string config;  // the configuration space; only the first 64 bytes without privileges
};

std::vector<PciDevice> ReadPciDevices(const os::HostFs& host);

struct TegraFacts {
  std::uint64_t chip = 0;          // from /sys/devices/soc0/soc_id
  std::string release;             // the text of /etc/nv_tegra_release
  std::uint64_t memory_bytes = 0;  // of the system, which shares it with the GPU
};

// What labels need besides the MachineState.
struct HostFacts {
  std::string machine_type;  // the text of the file; empty: unknown
  std::vector<PciDevice> pci_devices;
  TegraFacts tegra;
};

// Reads a few files of each PCI device.
HostFacts ReadHostFacts(const config::Settings& settings);

using Labels = std::map<std::string, std::string>;

// All labels except the timestamp. Pure. `offered`: what Build makes of the same settings and
// machine. Without GPUs there are only the labels about virtual GPUs.
Labels NodeLabels(const inventory::MachineState& machine, const config::Settings& settings,
                  const resources::Resources& offered, const HostFacts& host);

}  // namespace ndp::labels
