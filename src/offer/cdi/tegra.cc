#include "cdi/tegra.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "cdi/libraries.h"

namespace ndp::cdi {
namespace {

constexpr std::string_view kCsvDirectory =
    "/etc/nvidia-container-runtime/host-files-for-container.d";

// From the driver root, or else from the host.
Result<CsvEntries> ReadCsv(const Discovery& discovery) {
  const DriverRoot host(discovery.host());
  const DriverRoot& root =
      discovery.driver().IsDirectory(kCsvDirectory) ? discovery.driver() : host;
  CsvEntries entries;
  bool any = false;
  for (const std::string_view name : {"devices.csv", "drivers.csv", "l4t.csv"}) {
    const std::string path = JoinPath(kCsvDirectory, name);
    const auto text = root.Read(path);
    if (!text.ok()) {
      if (text.error().code() != Code::kNotFound) discovery.Warn(text.error().message());
      continue;
    }
    any = true;
    if (const std::vector<int> bad = ParseCsv(*text, entries); !bad.empty()) {
      discovery.Warn(
          fmt::format("{}: {} lines are not \"<dev, dir, lib or sym>, <path>\", first "
                      "line {}",
                      path, bad.size(), bad.front()));
    }
  }
  if (any) return entries;
  return Error(
      Code::kNotFound,
      fmt::format("no CSV file in {}: install the package nvidia-container-csv of NVIDIA's "
                  "container runtime for Tegra",
                  kCsvDirectory));
}

// The patterns may also be names in /dev.
std::vector<std::string> FindDevices(const Discovery& discovery,
                                     const std::vector<std::string>& patterns) {
  const DriverRoot devices(discovery.devices());
  std::vector<std::string> found;
  for (const std::string& pattern : patterns) {
    for (const std::string& path : {pattern, "/dev" + pattern}) {
      for (const std::string& directory : devices.Match(ParentPath(path))) {
        for (std::string& node : GlobDevices(discovery, directory, BaseName(path))) {
          AppendOnce(found, std::move(node));
        }
      }
    }
  }
  return found;
}

// Every link on the way from a listed path to its file, as the host has it.
std::vector<std::string> LinksOnTheWay(const DriverRoot& root,
                                       const std::vector<std::string>& patterns) {
  std::vector<std::string> links;
  for (const std::string& pattern : patterns) {
    for (const std::string& path : root.Glob(pattern)) {
      for (const std::string& step : root.LinkChain(path)) {
        const auto target = root.ReadLink(step);
        if (target && IsPrintablePath(*target)) AppendOnce(links, SymlinkArg(*target, step));
      }
    }
  }
  return links;
}

void AddCudaCompat(const Discovery& discovery, const inventory::MachineState& machine,
                   Edits& edits) {
  const int version = machine.driver.cuda_version;
  if (version == 0) return;  // no NVML
  std::vector<std::string> args = {
      fmt::format("--host-cuda-version={}.{}", version / 1000, version % 1000 / 10)};
  if (std::ranges::any_of(machine.gpus, [](const inventory::Gpu& gpu) {
        return gpu.model().contains("Orin (nvgpu)");
      })) {
    args.emplace_back("--cuda-compat-container-root=/usr/local/cuda/compat_orin");
  }
  AddHook(discovery, "enable-cuda-compat", std::move(args), edits);
}

Edits TegraCommonEdits(const Discovery& discovery, const inventory::MachineState& machine,
                       const CsvEntries& entries) {
  const DriverRoot& root = discovery.driver();
  std::vector<std::string> mounted;
  for (const std::string& pattern : entries.directories) {
    for (std::string& directory : root.Match(pattern)) {
      if (root.IsDirectory(directory)) AppendOnce(mounted, std::move(directory));
    }
  }
  const std::vector<std::string> libraries = root.FindFiles(entries.libraries);
  const std::vector<std::string> linked = root.FindFiles(entries.links);
  mounted.insert(mounted.end(), libraries.begin(), libraries.end());
  mounted.insert(mounted.end(), linked.begin(), linked.end());
  Edits edits;
  AddSymlinkHook(discovery, LibraryLinks(discovery, libraries), edits);
  AddSymlinkHook(discovery, LinksOnTheWay(root, entries.links), edits);
  for (const std::string& path : mounted) AddMount(discovery, path, edits);
  if (root.IsFile("/etc/nv_tegra_release")) AddMount(discovery, "/etc/nv_tegra_release", edits);
  AddCudaCompat(discovery, machine, edits);
  AddLdcacheHook(discovery, mounted, edits);
  return edits;
}

bool IsGpuNode(std::string_view path) {
  constexpr std::string_view kPrefix = "/dev/nvidia";
  return path.starts_with(kPrefix) && ParseUnsigned(path.substr(kPrefix.size()));
}

// The CSV files list the nodes of all GPUs. NVML lists the integrated GPU first, but a discrete one
// can have the lower minor number.
std::vector<std::string> NodesBesideDiscreteGpus(std::vector<std::string> nodes,
                                                 const inventory::MachineState& machine) {
  std::erase_if(nodes, IsGpuNode);
  // An Orin reports no minor number.
  nodes.push_back(fmt::format("/dev/nvidia{}", machine.gpus.front().minor.value_or(0)));
  AppendOnce(nodes, std::string("/dev/nvidia2"));  // of the display, unless a discrete GPU has it
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (gpu.index == 0) continue;
    for (const std::string& node : gpu.device_nodes) std::erase(nodes, node);
  }
  return nodes;
}

Result<Device> IntegratedGpu(const Discovery& discovery, const std::vector<std::string>& nodes,
                             std::string name) {
  Device device{.name = std::move(name)};
  AddExistingNodes(discovery, nodes, device.edits);
  if (!device.edits.empty()) return device;
  return Error(Code::kNotFound, "none of the device nodes that the CSV files list exists");
}

Result<Device> DiscreteGpu(const Discovery& discovery, const inventory::Gpu& gpu,
                           std::vector<std::string> nodes) {
  NDP_TRY(Device device, MakeGpuDevice(discovery, gpu));
  AddControlNodes(discovery, device.edits);
  std::erase_if(nodes, IsGpuNode);  // of other GPUs
  AddExistingNodes(discovery, nodes, device.edits);
  return device;
}

}  // namespace

Result<GpuClass> DiscoverTegra(const Discovery& discovery, const inventory::MachineState& machine) {
  NDP_TRY(const CsvEntries entries, ReadCsv(discovery));
  const CdiOptions& options = discovery.options();
  const std::vector<std::string> nodes = FindDevices(discovery, entries.devices);
  const bool several =
      machine.gpus.size() > 1 && !options.has(config::CdiFeature::kDisableMultipleCsvDevices);
  inventory::Gpu integrated;
  integrated.uuid = "tegra";  // its ID in the kubelet
  if (!machine.gpus.empty() && !options.tegra_by_id) integrated = machine.gpus.front();
  GpuClass out;
  out.Add(integrated.uuid,
          IntegratedGpu(discovery, several ? NodesBesideDiscreteGpus(nodes, machine) : nodes,
                        DeviceName(options.naming, integrated)));
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (several && gpu.index != 0) out.Add(gpu.uuid, DiscreteGpu(discovery, gpu, nodes));
  }
  out.common = TegraCommonEdits(discovery, machine, entries);
  return out;
}

std::vector<int> ParseCsv(std::string_view text, CsvEntries& out) {
  std::vector<int> bad_lines;
  int number = 0;
  for (std::string_view line : Split(text, '\n')) {
    ++number;
    line = Trim(line);
    if (line.empty()) continue;
    const std::size_t comma = std::min(line.find(','), line.size());
    const std::string_view type = Trim(line.substr(0, comma));
    const std::string_view path = Trim(line.substr(std::min(comma + 1, line.size())));
    std::vector<std::string>* list = type == "dev"   ? &out.devices
                                     : type == "dir" ? &out.directories
                                     : type == "lib" ? &out.libraries
                                     : type == "sym" ? &out.links
                                                     : nullptr;
    if (list == nullptr || !IsPrintablePath(path) || CleanPath(path) == "/") {
      bad_lines.push_back(number);
    } else {
      list->push_back(CleanPath(path));
    }
  }
  return bad_lines;
}

}  // namespace ndp::cdi
