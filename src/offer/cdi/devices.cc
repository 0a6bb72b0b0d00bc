#include "cdi/devices.h"

#include <fmt/format.h>

#include <algorithm>

#include "cdi/memory_limits.h"

namespace ndp::cdi {
namespace {

// A device is of no use without them.
Status AddRequiredNodes(const Discovery& discovery, const std::vector<std::string>& paths,
                        std::string_view why_none, Edits& edits) {
  if (paths.empty()) return Error(Code::kNotFound, std::string(why_none));
  for (const std::string& path : paths) NDP_TRY(AddDeviceNode(discovery, path, edits));
  return {};
}

std::vector<std::string> DrmNames(const Discovery& discovery, const inventory::Gpu& gpu) {
  return discovery.host()
      .List(fmt::format("/sys/bus/pci/devices/{}/drm", gpu.pci_bus_id))
      .value_or({});
}

// For graphics: card1 and renderD128 of a GPU, and the links by which programs find them by PCI
// address.
void AddDrm(const Discovery& discovery, const inventory::Gpu& gpu, Edits& edits) {
  std::vector<std::string> nodes;
  for (const std::string& name : DrmNames(discovery, gpu)) {
    std::string path = JoinPath("/dev/dri", name);
    if (const Status added = AddDeviceNode(discovery, path, edits); added.ok()) {
      nodes.push_back(std::move(path));
    } else if (!name.starts_with("controlD")) {  // a link in sysfs, which has no device node
      discovery.Warn(
          fmt::format("GPU {}: {} is left out: {}", gpu.uuid, path, added.error().message()));
    }
  }
  const DriverRoot devices(discovery.devices());
  // Only udev creates that directory, and a node that is a container has no udev.
  if (nodes.empty() || !devices.IsDirectory("/dev/dri/by-path")) return;
  std::vector<std::string> links;
  for (const std::string_view kind : {"card", "render"}) {
    const std::string link = fmt::format("/dev/dri/by-path/pci-{}-{}", gpu.pci_bus_id, kind);
    const auto target = devices.ReadLink(link);
    if (!target || !IsPrintablePath(*target)) {
      discovery.Warn(fmt::format("GPU {}: no link {}", gpu.uuid, link));
    } else if (std::ranges::find(nodes, TargetPath(link, *target)) != nodes.end()) {
      links.push_back(SymlinkArg(*target, link));
    }
  }
  AddSymlinkHook(discovery, links, edits);
}

Result<Device> MakeMigDevice(const Discovery& discovery, const inventory::Gpu& gpu,
                             const inventory::MigDevice& mig) {
  Device device{.name = DeviceName(discovery.options().naming, gpu, &mig)};
  NDP_TRY(AddRequiredNodes(discovery, mig.device_nodes, mig.trouble, device.edits));
  // GPU instance profiles with graphics: 1g, 2g, 4g and their successors.
  const auto& profile = mig.gpu_instance_profile;
  if (profile == 10U || profile == 11U || profile == 12U || profile == 17U) {
    AddDrm(discovery, gpu, device.edits);
  }
  return device;
}

}  // namespace

void GpuClass::Add(const std::string& id, Result<Device> device) {
  if (!device.ok()) {
    troubles[id] = device.error().message();
  } else if (!IsValidName(device->name, /*of_device=*/true)) {
    troubles[id] = fmt::format("CDI does not allow the device name \"{}\"", device->name);
  } else if (std::ranges::find(devices, device->name, &Device::name) != devices.end()) {
    troubles[id] = fmt::format("another device has the CDI name {} too", device->name);
  } else {
    device->id = id;
    devices.push_back(*std::move(device));
  }
}

GpuClass DiscoverGpuDevices(const Discovery& discovery, const inventory::MachineState& machine) {
  GpuClass out;
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (gpu.mig_enabled()) {
      out.troubles[gpu.uuid] = "the GPU is in MIG mode: only its MIG devices have CDI entries";
    } else {
      out.Add(gpu.uuid, MakeGpuDevice(discovery, gpu));
    }
  }
  for (const inventory::Gpu& gpu : machine.gpus) {
    for (const inventory::MigDevice& mig : gpu.mig) {
      out.Add(mig.uuid, MakeMigDevice(discovery, gpu, mig));
    }
  }
  return out;
}

Result<Device> MakeGpuDevice(const Discovery& discovery, const inventory::Gpu& gpu) {
  Device device{.name = DeviceName(discovery.options().naming, gpu)};
  NDP_TRY(AddRequiredNodes(discovery, gpu.device_nodes,
                           "its minor number is unknown, and so is its device node", device.edits));
  AddDrm(discovery, gpu, device.edits);
  AddMemoryLimitsHook(discovery, gpu.uuid, device.edits);
  if (discovery.options().has(config::CdiFeature::kEnableCoherentAnnotations)) {
    constexpr int kAts = 2;
    device.annotations["gpu.nvidia.com/coherent"] = gpu.addressing_mode == kAts ? "true" : "false";
  }
  return device;
}

std::vector<std::string> RenderNodes(const Discovery& discovery, const inventory::Gpu& gpu) {
  std::vector<std::string> nodes;
  for (const std::string& name : DrmNames(discovery, gpu)) {
    const std::string path = JoinPath("/dev/dri", name);
    if (name.starts_with("renderD") && discovery.devices().Device(path).ok()) nodes.push_back(path);
  }
  return nodes;
}

std::string DeviceName(Naming naming, const inventory::Gpu& gpu, const inventory::MigDevice* mig) {
  if (naming == Naming::kUuid) return mig != nullptr ? mig->uuid : gpu.uuid;
  const bool typed = naming == Naming::kTypeIndex;
  if (mig == nullptr) return fmt::format("{}{}", typed ? "gpu" : "", gpu.index);
  return fmt::format("{}{}:{}", typed ? "mig" : "", gpu.index, mig->slot);
}

ExtraClasses DiscoverExtraClasses(const Discovery& discovery) {
  const CdiOptions& options = discovery.options();
  ExtraClasses classes;
  if (options.gdrcopy) AddExistingNodes(discovery, {"/dev/gdrdrv"}, classes[kGdrCopyClass]);
  if (options.gds) {
    Edits& edits = classes[kGdsClass];
    AddExistingNodes(discovery, GlobDevices(discovery, "/dev", "nvidia-fs*"), edits);
    if (!edits.empty()) {
      // Not all of /run/udev: root in a container could use udev's control socket there.
      constexpr char kUdevDatabase[] = "/run/udev/data";
      if (discovery.driver().IsDirectory(kUdevDatabase)) AddMount(discovery, kUdevDatabase, edits);
      if (discovery.driver().IsFile("/etc/cufile.json")) {
        AddMount(discovery, "/etc/cufile.json", edits);
      }
    }
  }
  if (options.mofed) {
    std::vector<std::string> nodes = GlobDevices(discovery, "/dev/infiniband", "uverbs*");
    nodes.emplace_back("/dev/infiniband/rdma_cm");
    AddExistingNodes(discovery, nodes, classes[kMofedClass]);
  }
  return classes;
}

std::vector<Condition> OptionalProblems(const ExtraClasses& extras,
                                        const std::vector<std::string>& warnings) {
  std::vector<Condition> problems;
  for (const auto& [device_class, edits] : extras) {
    if (!edits.empty()) continue;
    problems.push_back(
        {.reason = Reason::kNoSuchDevice,
         .message = fmt::format("{} is enabled, but the node has no such device", device_class),
         .next_step = "load its kernel module, or disable it in the configuration"});
  }
  if (warnings.empty()) return problems;
  const std::size_t more = warnings.size() - 1;
  problems.push_back(
      {.reason = Reason::kDriverFilesLeftOut,
       .message = more == 0 ? warnings[0]
                            : fmt::format("{} (and {} more such problems)", warnings[0], more),
       .next_step = "`ndp cdi generate` lists all of them"});
  return problems;
}

std::vector<Device> DiscoverImexChannels(const Discovery& discovery,
                                         const inventory::MachineState& machine) {
  std::vector<Device> devices;
  for (const int channel : discovery.options().imex_channels) {
    const std::string path = fmt::format("/dev/nvidia-caps-imex-channels/channel{}", channel);
    if (!machine.device_nodes.contains(path)) continue;
    // Without numbers: runtimes read them from the node when a container starts.
    Device device{.name = fmt::to_string(channel)};
    device.edits.device_nodes = {
        {.path = path, .host_path = JoinPath(discovery.options().dev_root, path)}};
    devices.push_back(std::move(device));
  }
  return devices;
}

}  // namespace ndp::cdi
