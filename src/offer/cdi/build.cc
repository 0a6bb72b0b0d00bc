#include "cdi/build.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "cdi/devices.h"
#include "cdi/driver_files.h"
#include "cdi/memory_limits.h"
#include "cdi/tegra.h"
#include "cdi/wsl.h"

namespace ndp::cdi {
namespace {

// Keeps NVIDIA's runtime from putting the GPUs into the container a second time.
Edits NoSecondInjection() {
  return {.env = {"NVIDIA_VISIBLE_DEVICES=void"},
          .mounts = {{.host_path = "/dev/null",
                      .container_path = "/var/run/nvidia-container-devices/void"}}};
}

// What every container with a GPU gets, in the order of NVIDIA's generator.
Result<Edits> CommonEdits(const Discovery& discovery, std::string_view driver_version) {
  DriverSearch search(discovery.driver());
  NDP_TRY(const DriverLibraries driver, DiscoverLibraries(discovery, search, driver_version));
  Edits edits;
  AddControlNodes(discovery, edits);
  edits.Append(DiscoverGraphics(discovery, search, driver));
  edits.env.push_back(fmt::format("NVIDIA_CTK_LIBCUDA_DIR={}", Join(driver.directories, ":")));
  for (const std::string& file : driver.files) AddMount(discovery, file, edits);
  AddSymlinkHook(discovery, LibraryLinks(discovery, driver.files), edits);
  AddHook(discovery, "enable-cuda-compat",
          {fmt::format("--host-driver-version={}", driver.version)}, edits);
  AddLdcacheHook(discovery, driver.files, edits);
  AddHook(discovery, "disable-device-node-modification", {}, edits);
  AddSockets(discovery, edits);
  AddFirmware(discovery, driver.version, edits);
  AddPrograms(discovery, edits);
  AddHook(discovery, "update-application-profile", {}, edits);
  return edits;
}

Result<GpuClass> DiscoverGpuClass(const Discovery& discovery,
                                  const inventory::MachineState& machine) {
  switch (machine.platform) {
    case inventory::Platform::kTegra:
      return DiscoverTegra(discovery, machine);
    case inventory::Platform::kWsl:
      return DiscoverWsl(discovery);
    case inventory::Platform::kUnknown:
      return GpuClass();
    case inventory::Platform::kNvml:
      break;
  }
  GpuClass gpus = DiscoverGpuDevices(discovery, machine);
  if (gpus.devices.empty()) return gpus;
  NDP_TRY(gpus.common, CommonEdits(discovery, machine.driver.driver_version));
  return gpus;
}

void AddAllDevice(std::vector<Device>& devices) {
  const auto is_all = [](const Device& device) { return device.name == "all"; };
  if (devices.empty() || std::ranges::any_of(devices, is_all)) return;
  std::ranges::stable_sort(devices, {}, &Device::name);  // their hooks run in this order
  Device all{.name = "all"};
  for (const Device& device : devices) all.edits.Append(device.edits);
  devices.push_back(std::move(all));
}

}  // namespace

const Spec* Built::Find(std::string_view device_class) const {
  const auto found = std::ranges::find_if(specs, [device_class](const Spec& spec) {
    return spec.kind.substr(spec.kind.find('/') + 1) == device_class;
  });
  return found == specs.end() ? nullptr : &*found;
}

Built Build(const CdiOptions& options, const inventory::MachineState& machine,
            const os::HostFs& driver, const os::HostFs& host) {
  const Discovery discovery(options, driver, host);
  Built built;
  const auto add = [&](std::string_view device_class, std::vector<Device> devices, Edits common) {
    if (devices.empty()) return;
    Spec& spec = built.specs.emplace_back(fmt::format("{}/{}", options.vendor, device_class),
                                          std::move(devices), std::move(common));
    Simplify(spec);
  };
  if (auto gpus = DiscoverGpuClass(discovery, machine); gpus.ok()) {
    if (options.all_device) AddAllDevice(gpus->devices);
    AddSharesEntries(discovery, gpus->devices);
    gpus->common.Append(NoSecondInjection());
    add(options.gpu_class, std::move(gpus->devices), std::move(gpus->common));
    built.troubles = std::move(gpus->troubles);
  } else {
    built.gpu_trouble = gpus.error().message();
  }
  add(kImexClass, DiscoverImexChannels(discovery, machine), {});
  for (auto& [device_class, edits] : DiscoverExtraClasses(discovery)) {
    if (edits.empty()) continue;
    add(device_class, {{.name = "all", .edits = edits}}, NoSecondInjection());
  }
  built.warnings = discovery.warnings();
  return built;
}

}  // namespace ndp::cdi
