// `ndp inventory`: what the driver and the host's files say about this node, as JSON. For people
// who wonder what the plugin sees, and for new profiles of the simulator. Asks the driver and waits
// for it.
#include <fmt/format.h>

#include "cli/command.h"
#include "config/load.h"
#include "config/variables.h"
#include "doc/fields.h"
#include "doc/json.h"
#include "driver/platform.h"
#include "health/sample_document.h"
#include "inventory/links.h"
#include "nvml/driver_search.h"
#include "os/host_fs.h"

namespace ndp::cli {
namespace {

using doc::Value;

struct InventoryFormat {
  static void Fields(auto& io, const inventory::MigDevice& mig) {
    io("slot", mig.slot);
    io("uuid", mig.uuid);
    io("profile", mig.profile);
    io("gpuInstance", mig.gpu_instance);
    io("computeInstance", mig.compute_instance);
    io("gpuInstanceProfile", mig.gpu_instance_profile);
    if (mig.attributes) {
      io("memoryMiB", mig.attributes->memory_mib);
      io("multiprocessors", mig.attributes->multiprocessors);
      io("gpuInstanceSlices", mig.attributes->gpu_instance_slices);
      io("computeInstanceSlices", mig.attributes->compute_instance_slices);
    }
    io("deviceNodes", mig.device_nodes);
    io("trouble", mig.trouble, !mig.trouble.empty());
  }

  static void Fields(auto& io, const nvml::NvLink& link) {
    io("link", link.link);
    io("end", link.end);
    io("remote", link.remote_pci_bus_id);
  }
};

// Values that the driver does not know are left out.
Value GpuDocument(nvml::Driver& driver, const inventory::Gpu& gpu,
                  const inventory::GpuLinks& links) {
  doc::Writer<InventoryFormat> io;
  io("index", gpu.index);
  io("uuid", gpu.uuid);
  io("pciBusId", gpu.pci_bus_id);
  io("name", gpu.model());
  io("minor", gpu.minor);
  io("memoryBytes", gpu.memory_bytes);
  if (const auto& capability = gpu.compute_capability) {
    io("computeCapability", fmt::format("{}.{}", capability->first, capability->second));
  }
  io("brand", gpu.brand);
  io("architecture", gpu.architecture);
  io("addressingMode", gpu.addressing_mode);
  io("numaNode", gpu.numa_node);
  if (gpu.mig_mode) {
    io("migCurrent", gpu.mig_mode->current);
    io("migPending", gpu.mig_mode->pending);
    io("migSlots", gpu.mig_slots);
  }
  if (gpu.mig_failure) io("migFailure", gpu.mig_failure->Message());
  io("mig", gpu.mig);
  io("nvlinks", links.nvlinks);
  io("commonAncestors", links.ancestors);
  const auto sample = driver.Sample(gpu.pci_bus_id);
  io("health", sample ? health::SampleDocument(*sample, driver.Counters(gpu.pci_bus_id))
                      : doc::MapOf({{"failure", sample.error().Message()}}));
  return io.map;
}

Result<Value> ReadInventory(const std::string& driver_root, const os::HostFs& host) {
  NDP_TRY(const driver::OneScan scan,
          driver::ScanOnce({.driver_root_ctr_path = driver_root, .host_root = host.root()}));
  const auto& [driver, state] = scan;

  Value out = Value::Map();
  out.Set("platform", inventory::PlatformName(state.platform));
  out.Set("library", driver->library().string());
  out.Set("driverVersion", state.driver.driver_version);
  out.Set("nvmlVersion", state.driver.nvml_version);
  out.Set("cudaVersion", state.driver.cuda_version);
  std::vector<inventory::LinkTarget> targets;
  for (const inventory::Gpu& gpu : state.gpus) targets.push_back({gpu.uuid, gpu.pci_bus_id});
  Value& gpus = out.Set("gpus", Value::List());
  for (std::size_t i = 0; i < state.gpus.size(); ++i) {
    gpus.Append(GpuDocument(*driver, state.gpus[i], ReadGpuLinks(*driver, targets, i)));
  }
  Value& unreadable = out.Set("unreadableGpus", Value::List());
  for (const inventory::UnreadableGpu& gpu : state.unreadable) unreadable.Append(gpu.reason);
  return out;
}

}  // namespace

int RunInventory(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(
      name, "Prints what the driver and the host's files report about this node, as JSON.");
  arguments.Examples({{"ndp inventory >node.json", "save the inventory of this node"}});
  std::string driver_root = config::ProcessEnv("DRIVER_ROOT_CTR_PATH")
                                .value_or(config::ProcessEnv("CONTAINER_DRIVER_ROOT").value_or(""));
  std::string host_root =
      config::VariableValue(config::Program::kDevicePlugin, config::Kind::kText, "HOST_ROOT",
                            config::ProcessEnv("HOST_ROOT").value_or("/"))
          .value_or("/");
  arguments.Path("--driver-root-ctr-path", driver_root,
                 "where this process sees the driver root [detected] [$DRIVER_ROOT_CTR_PATH]");
  arguments.Path("--host-root", host_root,
                 "where this process sees /proc and /sys [/] [$HOST_ROOT]");
  if (const auto status = arguments.Parse(args)) return *status;
  const os::HostFs host(host_root);
  if (driver_root.empty())
    driver_root = nvml::DetectDriverRoot(config::Common().driver_root_ctr_path, host);
  const auto document = ReadInventory(driver_root, host);
  if (!document.ok()) return Fail(name, document.error());
  return args::Print(name, doc::ToJson(*document, 2) + "\n");
}

}  // namespace ndp::cli
