#include "driver/platform.h"

#include <dlfcn.h>

#include <algorithm>

#include "base/text.h"
#include "inventory/pci_bus.h"
#include "nvml/dl_driver.h"

namespace ndp::driver {
namespace {

using config::DiscoveryStrategy;

bool HasTegraFiles(const os::HostFs& root) {
  if (root.Exists("/etc/nv_tegra_release")) return true;
  const auto family = root.Read("/sys/devices/soc0/family");
  return family && ToLower(*family).starts_with("tegra");
}

bool LoaderFindsDxcore() {
  void* library = ::dlopen("libdxcore.so", RTLD_LAZY | RTLD_LOCAL);
  if (library != nullptr) ::dlclose(library);
  return library != nullptr;
}

PlatformEvidence EvidenceOfFiles(const PlatformLoader::Place& place) {
  const os::HostFs driver_root(place.driver_root);
  return {.dxcore = driver_root.Exists("/usr/lib/wsl/lib/libdxcore.so") || LoaderFindsDxcore(),
          .tegra_files = HasTegraFiles(driver_root) || HasTegraFiles(os::HostFs(place.host_root)),
          .nvml = false,
          .gpu_names = {}};
}

// The session of a Tegra or WSL system without NVML. It has no GPUs, so nothing is asked of it.
class NoNvml final : public nvml::Driver {
 public:
  template <typename T = void>
  using Reply = nvml::Reply<T>;

  Reply<nvml::DriverInfo> Info() override { return nvml::DriverInfo(); }
  Reply<unsigned> DeviceCount() override { return 0U; }
  Reply<nvml::Gpu> ReadGpu(unsigned /*index*/) override { return None(); }
  Reply<Identity> Identify(const std::string& /*pci*/) override { return None(); }
  Reply<std::uint64_t> UsedMemory(const std::string& /*pci*/) override { return None(); }
  Reply<nvml::HealthSample> Sample(const std::string& /*pci*/) override { return None(); }
  Reply<int> RecoveryAction(const std::string& /*pci*/) override { return None(); }
  Reply<> SetComputeMode(const std::string& /*pci*/, nvml::ComputeMode /*mode*/) override {
    return None();
  }
  Reply<int> CommonAncestor(const std::string& /*a*/, const std::string& /*b*/) override {
    return None();
  }
  Reply<std::vector<nvml::NvLink>> ActiveLinks(const std::string& /*pci*/) override {
    return None();
  }
  Reply<std::unique_ptr<nvml::EventSource>> OpenEvents() override { return None(); }
  const std::filesystem::path& library() const override { return none_; }

 private:
  static std::unexpected<nvml::Failure> None() {
    return std::unexpected(nvml::Failure{nvml::kNotFound, "nvml", "this system has no NVML"});
  }
  std::filesystem::path none_;
};

}  // namespace

inventory::Platform DetectPlatform(const PlatformEvidence& evidence, DiscoveryStrategy strategy) {
  if (strategy == DiscoveryStrategy::kTegra) return inventory::Platform::kTegra;
  if (evidence.dxcore) return inventory::Platform::kWsl;
  const bool integrated = std::ranges::any_of(evidence.gpu_names, [](const std::string& name) {
    return name.find("(nvgpu)") != std::string::npos ||
           name.find("NVIDIA Thor") != std::string::npos;
  });
  if (strategy != DiscoveryStrategy::kNvml &&
      ((evidence.tegra_files && !evidence.nvml) || integrated)) {
    return inventory::Platform::kTegra;
  }
  return evidence.nvml ? inventory::Platform::kNvml : inventory::Platform::kUnknown;
}

void PlatformLoader::set_place(Place place) {
  const MutexLock lock(mutex_);
  place_ = std::move(place);
}

Result<std::shared_ptr<nvml::Driver>> PlatformLoader::Open() {
  Place place;
  {
    const MutexLock lock(mutex_);
    place = place_;
  }
  auto opened = nvml_.Open();
  if (opened.ok()) nvml_has_worked_ = true;
  PlatformEvidence evidence = EvidenceOfFiles(place);
  // WSL's NVML opens libdxcore.so by name, so it never starts in a container that lacks that file.
  const bool absent =
      !opened.ok() && (opened.error().code() == Code::kNotFound ||
                       (evidence.dxcore && !nvml_has_worked_ && !LoaderFindsDxcore()));
  evidence.nvml = !absent;
  {
    const MutexLock lock(mutex_);
    evidence_ = evidence;
  }
  if (opened.ok()) return opened;
  const bool can_do_without = place.strategy == DiscoveryStrategy::kTegra ||
                              (place.strategy == DiscoveryStrategy::kAuto && absent &&
                               DetectPlatform(evidence) != inventory::Platform::kUnknown);
  if (can_do_without) return std::shared_ptr<nvml::Driver>(std::make_shared<NoNvml>());
  return opened;
}

inventory::Platform PlatformLoader::PlatformOf(const inventory::ScanResult& scan) const {
  const MutexLock lock(mutex_);
  PlatformEvidence evidence = evidence_;
  for (const auto& gpu : scan.gpus) {
    if (gpu && gpu->name) evidence.gpu_names.push_back(*gpu->name);
  }
  return DetectPlatform(evidence, place_.strategy);
}

PlatformLoader::Place PlaceOf(const config::Common& common) {
  return {.driver_root = common.driver_root_ctr_path,
          .host_root = common.host_root,
          .strategy = common.device_discovery_strategy};
}

inventory::Platform PlatformByFiles(const config::Common& common) {
  const inventory::Platform platform =
      DetectPlatform(EvidenceOfFiles(PlaceOf(common)), common.device_discovery_strategy);
  return platform == inventory::Platform::kUnknown ? inventory::Platform::kNvml : platform;
}

bool HasNoGpuHardware(const config::Common& common) {
  const os::HostFs host(common.host_root);
  if (!inventory::BusHasNoGpu(host) || host.Exists("/dev/dxg")) return false;
  const PlatformEvidence files = EvidenceOfFiles(PlaceOf(common));
  return !files.dxcore && !files.tegra_files;
}

Result<OneScan> ScanOnce(const config::Common& common) {
  nvml::DlLoader nvml(common.driver_root_ctr_path);
  PlatformLoader loader(nvml, PlaceOf(common));
  NDP_TRY(std::shared_ptr<nvml::Driver> driver, loader.Open());
  NDP_TRY(const inventory::ScanResult scan, inventory::ReadScan(*driver));
  return OneScan{std::move(driver),
                 inventory::Assemble(loader.PlatformOf(scan), scan, os::HostFs(common.host_root))};
}

}  // namespace ndp::driver
