// Which kind of system this is, and a driver session that fits it.
#pragma once

#include <atomic>
#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "config/settings.h"
#include "inventory/machine_state.h"
#include "inventory/scan.h"
#include "nvml/driver.h"
#include "os/host_fs.h"

namespace ndp::driver {

struct PlatformEvidence {
  bool dxcore = false;
  bool tegra_files = false;
  bool nvml = false;  // its library loads
  std::vector<std::string> gpu_names;
};

// WSL if it has libdxcore. Tegra if it has Tegra's files and no NVML, or if the name of a GPU says
// that it is an integrated one. Otherwise NVML, if its library loads. The strategy `nvml` excludes
// Tegra, and `tegra` means Tegra in any case.
inventory::Platform DetectPlatform(
    const PlatformEvidence& evidence,
    config::DiscoveryStrategy strategy = config::DiscoveryStrategy::kAuto);

// Opens NVML. On a Tegra or WSL system without NVML it opens a session that has no GPUs. On
// WSL, that includes an NVML that cannot start in this container. Thread-safe.
class PlatformLoader final : public nvml::Loader {
 public:
  // Roots as this process sees them.
  struct Place {
    std::filesystem::path driver_root;
    std::filesystem::path host_root;
    config::DiscoveryStrategy strategy = config::DiscoveryStrategy::kAuto;
  };
  PlatformLoader(nvml::Loader& nvml, Place place) : nvml_(nvml), place_(std::move(place)) {}

  Result<std::shared_ptr<nvml::Driver>> Open() override;
  // For the next Open.
  void set_place(Place place);
  // The platform of a scan that was made in the session opened last.
  inventory::Platform PlatformOf(const inventory::ScanResult& scan) const;

 private:
  nvml::Loader& nvml_;
  std::atomic<bool> nvml_has_worked_ = false;
  mutable Mutex mutex_;
  Place place_ NDP_GUARDED_BY(mutex_);
  PlatformEvidence evidence_ NDP_GUARDED_BY(mutex_);
};

PlatformLoader::Place PlaceOf(const config::Common& common);

// For a program that must not open the driver. Tegra's files then count as an integrated GPU.
inventory::Platform PlatformByFiles(const config::Common& common);

// Whether the node's files prove that it has no NVIDIA GPU: none is on the PCI bus, and the system
// is neither Tegra nor WSL.
bool HasNoGpuHardware(const config::Common& common);

// For programs that look at the GPUs now and then. Blocks on the driver. It is a new session each
// time, because an old one still has deleted MIG devices.
struct OneScan {
  std::shared_ptr<nvml::Driver> driver;
  inventory::MachineState machine;
};
Result<OneScan> ScanOnce(const config::Common& common);

}  // namespace ndp::driver
