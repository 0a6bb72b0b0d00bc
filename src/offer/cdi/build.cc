#include "cdi/build.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "cdi/cuda_compat.h"
#include "cdi/cuda_links.h"
#include "cdi/devices.h"
#include "cdi/driver_files.h"
#include "cdi/driver_mounts.h"
#include "cdi/hook_program.h"
#include "cdi/layout.h"
#include "cdi/memory_limits.h"
#include "cdi/tegra.h"
#include "cdi/wsl.h"

namespace ndp::cdi {
namespace {

// Keeps NVIDIA's runtime from putting the GPUs into the container a second time.
Edits NoSecondInjection() { return {.env = {"NVIDIA_VISIBLE_DEVICES=void"}}; }

// The hooks that choose a libcuda, and put `libraries` into the loader's cache.
void AddLoaderHooks(const Discovery& discovery, const inventory::MachineState& machine,
                    std::string_view version, const std::vector<std::string>& libraries,
                    GpuClass& gpus) {
  const auto add = [&](bool with_compat, Edits& edits) {
    if (with_compat) {
      AddHook(discovery, kCompatHook, {fmt::format("--host-driver-version={}", version)}, edits);
    }
    AddLdcacheHook(discovery, libraries, edits);
  };
  const auto takes_compat = [&](const inventory::Gpu& gpu) {
    const bool has_mps = discovery.options().mps_gpus.contains(gpu.uuid);
    return TakesCompatLibrary(gpu) && !(has_mps && CompatLibraryHangsWithMps(version));
  };
  const auto takers = std::ranges::count_if(machine.gpus, takes_compat);
  if (takers == 0 || takers == std::ssize(machine.gpus)) return add(takers > 0, gpus.common);
  // Common hooks run first, and the cache must be written last. So each device gets both.
  for (Device& device : gpus.devices) {
    const inventory::Gpu* gpu = machine.FindUuid(device.id);
    add(gpu != nullptr && takes_compat(*gpu), device.edits);
  }
}

// ldconfig points each SONAME at the newest file in its directory, which may be the image's. So
// wherever the loader's cache is updated, the links to the node's files are created again.
void RestoreLinks(const Discovery& discovery, const std::vector<std::string>& links,
                  GpuClass& gpus) {
  const auto restore = [&](Edits& edits) {
    if (!edits.hooks.empty() && std::ranges::count(edits.hooks.back().args, kCacheHook) > 0) {
      AddSymlinkHook(discovery, links, edits);
    }
  };
  restore(gpus.common);
  for (Device& device : gpus.devices) restore(device.edits);
}

// What every container with a GPU gets, in the order of NVIDIA's generator. cdi-mounts adds to it.
Status AddDriver(const Discovery& discovery, const inventory::MachineState& machine,
                 GpuClass& gpus) {
  DriverSearch search(discovery.driver());
  NDP_TRY(const DriverLibraries driver,
          DiscoverLibraries(discovery, search, machine.driver.driver_version));
  Edits& edits = gpus.common;
  AddControlNodes(discovery, edits);
  const std::vector<std::string> graphics_links = AddGraphics(discovery, search, driver, edits);
  edits.env.push_back(fmt::format("NVIDIA_CTK_LIBCUDA_DIR={}", Join(driver.directories, ":")));
  for (const std::string& file : driver.files) AddMount(discovery, file, edits);
  std::vector<std::string> links = LibraryLinks(discovery, driver.files);
  AddSockets(discovery, edits);
  AddFirmware(discovery, driver.version, edits);
  AddPrograms(discovery, edits);
  std::vector<std::string> cached = driver.files;
  if (discovery.options().by_mounts) {
    NDP_TRY(const std::vector<Mount> plain, BuildDriverMounts(discovery, machine, {}));
    // One hook makes all links, because each costs time at a container's start.
    links.insert(links.end(), graphics_links.begin(), graphics_links.end());
    DriverPaths paths = MergePaths(discovery, {std::move(edits.mounts), std::move(links)}, plain);
    edits.mounts = std::move(paths.mounts);
    links = std::move(paths.links);
    edits.env.push_back(fmt::format("{}={}", kTritonVariable, kTritonDirectory));
    cached.insert(cached.begin(), JoinPath(kCachedLinks, BaseName(kMountedCuda)));
  } else {
    AddSymlinkHook(discovery, graphics_links, edits);
  }
  AddSymlinkHook(discovery, links, edits);
  AddLoaderHooks(discovery, machine, driver.version, cached, gpus);
  if (discovery.options().by_mounts) RestoreLinks(discovery, SonameLinks(links), gpus);
  AddHook(discovery, "disable-device-node-modification", {}, edits);
  AddHook(discovery, kProfileHook, {}, edits);
  return {};
}

// The mounts work alone. Of the hooks, only those are added that link no library.
Status AddMountedDriver(const Discovery& discovery, const inventory::MachineState& machine,
                        GpuClass& gpus) {
  Edits& edits = gpus.common;
  AddControlNodes(discovery, edits);
  NDP_TRY(edits.mounts, BuildDriverMounts(discovery, machine, {}));
  for (const char* variable : {"NVIDIA_CTK_LIBCUDA_DIR", kTritonVariable}) {
    edits.env.push_back(fmt::format("{}={}", variable, kTritonDirectory));
  }
  AddLoaderHooks(discovery, machine, machine.driver.driver_version,
                 {JoinPath(kCachedLinks, BaseName(kMountedCuda))}, gpus);
  AddHook(discovery, "disable-device-node-modification", {}, edits);
  AddHook(discovery, kProfileHook, {}, edits);
  // Containers on a node with NVIDIA's toolkit expect them.
  if (!discovery.options().disabled_hooks.contains("all")) AddSockets(discovery, edits);
  return {};
}

// A CDI mount would replace a pod's own volume at that path. The hook fails on such a volume
// instead, so it is a separate call, and is added only where a failure is ignored.
void LinkGkeDirectory(const Discovery& discovery, Edits& edits) {
  if (discovery.options().hooks_may_fail &&
      std::ranges::count(edits.mounts, kGkeLinksDirectory, &Mount::container_path) > 0) {
    AddSymlinkHook(discovery, {SymlinkArg(kGkeLinksDirectory, kImageDriverDirectory)}, edits);
  }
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
  const CdiOptions& options = discovery.options();
  NDP_TRY(options.by_mounts && options.layout == Layout::kMounts
              ? AddMountedDriver(discovery, machine, gpus)
              : AddDriver(discovery, machine, gpus));
  LinkGkeDirectory(discovery, gpus.common);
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
    built.gpu_trouble_step = StepForLibraries(gpus.error());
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
