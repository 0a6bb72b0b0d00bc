#include "sim_machine/profile.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <ranges>
#include <set>
#include <tuple>
#include <vector>

#include "base/text.h"
#include "doc/yaml.h"
#include "sim_machine/mig_layout.h"
#include "sim_state/mig.h"

namespace ndp::sim {
namespace {

using doc::Value;

// Reads the keys of a mapping. Keeps the first mistake, with its line.
class Fields {
 public:
  Fields(const Value& map, std::string& mistake) : map_(map), mistake_(mistake) {
    if (!map.is_map()) Mistake(map.line(), "must be a mapping");
  }
  // A key that was not read is a mistake.
  ~Fields() {
    for (const auto& entry : map_.entries()) {
      if (!read_.contains(entry.key)) Mistake(entry.line, "unknown key \"" + entry.key + "\"");
    }
  }
  Fields(const Fields&) = delete;
  Fields& operator=(const Fields&) = delete;

  const Value* Find(const std::string& key) {
    read_.insert(key);
    return map_.Find(key);
  }
  std::string Text(const std::string& key, std::string otherwise = "") {
    const Value* value = Find(key);
    return value != nullptr ? value->Text() : std::move(otherwise);
  }
  // Leaves `out` as it is if there is no such key.
  template <typename T>
  void ReadNumber(const std::string& key, T& out) {
    const Value* value = Find(key);
    if (value == nullptr) return;
    const auto number = value->AsInt();
    if (!number) return Mistake(value->line(), key + " must be a whole number");
    out = static_cast<T>(*number);
  }
  template <typename T>
  void ReadList(const std::string& key, std::vector<T>& out) {
    const Value* list = Find(key);
    for (const Value& item : list != nullptr ? list->items() : std::vector<Value>()) {
      if constexpr (std::is_same_v<T, std::string>) {
        out.push_back(item.Text());
      } else {
        out.push_back(static_cast<T>(item.AsInt().value_or(-1)));
      }
    }
  }
  void Mistake(int line, const std::string& what) {
    if (mistake_.empty()) mistake_ = fmt::format("line {}: {}", line, what);
  }
  void Mistake(const std::string& what) { Mistake(map_.line(), what); }

 private:
  const Value& map_;
  std::string& mistake_;
  std::set<std::string> read_;
};

// "12.8"
std::pair<unsigned, unsigned> TwoNumbers(std::string_view text) {
  const auto parts = Split(text, '.');
  return {static_cast<unsigned>(ParseUnsigned(parts[0]).value_or(0)),
          parts.size() < 2 ? 0 : static_cast<unsigned>(ParseUnsigned(parts[1]).value_or(0))};
}

// "1B:00", "0008:01:00"
std::optional<PciAddress> ParsePci(const std::string& text) {
  PciAddress pci;
  if (std::sscanf(text.c_str(), "%x:%x:%x", &pci.domain, &pci.bus, &pci.device) == 3) return pci;
  pci.domain = 0;
  if (std::sscanf(text.c_str(), "%x:%x", &pci.bus, &pci.device) == 2) return pci;
  return std::nullopt;
}

MigProfile ReadMigProfile(const Value& map, const MigTable& table, std::string& mistake) {
  Fields fields(map, mistake);
  MigProfile profile;
  SetText(profile.name, fields.Text("name"));
  for (const auto& [key, field] : {std::pair{"number", &MigProfile::number},
                                   {"id", &MigProfile::id},
                                   {"slices", &MigProfile::slices},
                                   {"memorySlices", &MigProfile::memory_slices},
                                   {"instances", &MigProfile::instances},
                                   {"multiprocessors", &MigProfile::multiprocessors},
                                   {"copyEngines", &MigProfile::copy_engines},
                                   {"decoders", &MigProfile::decoders},
                                   {"encoders", &MigProfile::encoders},
                                   {"jpegEngines", &MigProfile::jpeg_engines},
                                   {"ofaEngines", &MigProfile::ofa_engines},
                                   {"memoryMiB", &MigProfile::memory_mib}}) {
    fields.ReadNumber(key, profile.*field);
  }
  if (profile.name[0] == '\0' || profile.instances == 0 || profile.memory_mib == 0) {
    fields.Mistake("a MIG profile needs name, instances and memoryMiB");
  }
  if (profile.slices == 0 || profile.slices > table.max_devices || profile.memory_slices == 0 ||
      profile.memory_slices > table.memory_slices) {
    fields.Mistake(fmt::format("slices must be from 1 to {}, and memorySlices from 1 to {}",
                               table.max_devices, table.memory_slices));
  }
  for (const MigProfile& other : std::span(table.profiles, table.count)) {
    if (other.number == profile.number || other.id == profile.id) {
      fields.Mistake(fmt::format("number and id must differ from those of {}", other.name));
    }
  }
  return profile;
}

// The name of a built-in table, or a table.
MigTable ReadMigTable(const Value& mig, Fields& of_gpu, std::string& mistake) {
  MigTable table;
  if (!mig.is_map()) {
    const auto model = std::ranges::find(MigModels(), mig.Text(), &MigModel::name);
    if (model == MigModels().end()) {
      of_gpu.Mistake(
          fmt::format("mig must be one of {}, or a table",
                      fmt::join(MigModels() | std::views::transform(&MigModel::name), ", ")));
      return table;
    }
    table.max_devices = model->max_devices;
    table.memory_slices = model->memory_slices;
    for (const MigProfile& profile : model->profiles) table.profiles[table.count++] = profile;
    return table;
  }
  constexpr unsigned kMaxMemorySlices = 64;
  Fields fields(mig, mistake);
  fields.ReadNumber("slices", table.max_devices);
  fields.ReadNumber("memorySlices", table.memory_slices);
  if (table.max_devices == 0 || table.max_devices > kMaxMigDevices ||
      table.memory_slices < table.max_devices || table.memory_slices > kMaxMemorySlices) {
    fields.Mistake(fmt::format("slices must be from 1 to {}, and memorySlices from that to {}",
                               kMaxMigDevices, kMaxMemorySlices));
  }
  const Value* profiles = fields.Find("profiles");
  if (profiles == nullptr || profiles->items().empty() ||
      profiles->items().size() > kMaxMigProfiles) {
    fields.Mistake(fmt::format("profiles must list 1 to {} MIG profiles", kMaxMigProfiles));
    return table;
  }
  for (const Value& each : profiles->items()) {
    table.profiles[table.count] = ReadMigProfile(each, table, mistake);
    ++table.count;
  }
  return table;
}

// By the PCI device, as in NVIDIA's data sheets. -1 for other models.
Gpu::Number CoresOf(unsigned pci_id) {
  constexpr std::pair<unsigned, int> kCores[] = {
      {0x1DB1, 5120},   // V100
      {0x1EB8, 2560},   // T4
      {0x20B0, 6912},   // A100 SXM4 40GB
      {0x20B2, 6912},   // A100 SXM4 80GB
      {0x20B7, 3584},   // A30
      {0x20F1, 6912},   // A100 PCIe 40GB
      {0x2330, 16896},  // H100 SXM
      {0x25B6, 1280},   // A2, and each GPU of an A16
  };
  for (const auto& [device, cores] : kCores) {
    if (device == pci_id >> 16U) return cores;
  }
  return -1;
}

// nvidia-smi on an Orin shows N/A for all of these.
void MakeIntegrated(Gpu& gpu) {
  gpu.on_pci_bus = false;
  gpu.event_types = 0;
  gpu.gpm = 0;
  gpu.load = gpu.power = gpu.temperature = gpu.display = gpu.ecc_errors = gpu.compute_mode = -1;
  gpu.remap_pending = gpu.remap_failure = gpu.unrepairable = gpu.sram_threshold = -1;
  gpu.clock_reasons = gpu.pcie_replay_rate = gpu.encoder_load = gpu.decoder_load = -1;
}

void ReadPowerAndClocks(Fields& fields, Gpu& gpu) {
  fields.ReadNumber("minPowerWatts", gpu.min_power_limit);
  fields.ReadNumber("maxPowerWatts", gpu.max_power_limit);
  fields.ReadNumber("idleClockMHz", gpu.idle_sm_clock);
  fields.ReadNumber("maxClockMHz", gpu.max_sm_clock);
  fields.ReadNumber("memoryClockMHz", gpu.max_memory_clock);
  fields.ReadNumber("memoryTemperature", gpu.memory_temperature);
  fields.ReadNumber("energyMillijoules", gpu.energy);
  gpu.power_limit = gpu.max_power_limit;
  gpu.sm_clock = gpu.max_sm_clock;
  gpu.memory_clock = gpu.max_memory_clock;
}

// One entry stands for as many GPUs as it has PCI addresses.
void ReadGpus(const Value& map, const std::string& identity, unsigned most, Machine& machine,
              std::string& mistake) {
  Fields fields(map, mistake);
  Gpu gpu{.known = true, .present = true, .brand = 14};
  SetText(gpu.name, fields.Text("name"));
  fields.ReadNumber("memoryMiB", gpu.memory_mib);
  gpu.reserved_kib = (gpu.memory_mib << 10U) / 128;
  fields.ReadNumber("reservedKiB", gpu.reserved_kib);
  if (gpu.reserved_kib > gpu.memory_mib << 10U) fields.Mistake("reservedKiB exceeds memoryMiB");
  std::tie(gpu.compute_major, gpu.compute_minor) = TwoNumbers(fields.Text("computeCapability"));
  fields.ReadNumber("architecture", gpu.architecture);
  gpu.gpm = gpu.architecture >= kHopper ? 1 : 0;
  fields.ReadNumber("gpm", gpu.gpm);
  fields.ReadNumber("brand", gpu.brand);
  fields.ReadNumber("pciId", gpu.pci_id);
  gpu.cores = CoresOf(gpu.pci_id);
  fields.ReadNumber("cores", gpu.cores);
  fields.ReadNumber("subsystemId", gpu.pci_subsystem_id);
  fields.ReadNumber("addressingMode", gpu.addressing_mode);
  fields.ReadNumber("portLanes", gpu.port_lanes);
  fields.ReadNumber("shutdownTemperature", gpu.shutdown_temperature);
  fields.ReadNumber("memoryUsedMiB", gpu.memory_used_mib);
  fields.ReadNumber("displayActive", gpu.display);
  fields.ReadNumber("migIdleMiB", gpu.mig_idle_mib);
  fields.ReadNumber("passedThrough", gpu.passed_through);
  fields.ReadNumber("loadSampleMicroseconds", gpu.sample_period_us);
  ReadPowerAndClocks(fields, gpu);
  // ECC errors and XIDs. Newer GPUs also report poison, unavailability and the recovery action, and
  // remap rows of their memory. Older ones retire pages.
  gpu.event_types = 0x1 | 0x2 | 0x8 | 0xF000;
  if (const Value* remapping = fields.Find("rowRemapping");
      remapping && !remapping->AsBool().value_or(true)) {
    gpu.event_types = 0x1 | 0x2 | 0x8;
    gpu.remap_pending = gpu.remap_failure = -1;
    gpu.retired_pending = 0;
  }
  if (const Value* mig = fields.Find("mig")) {
    gpu.mig_table = ReadMigTable(*mig, fields, mistake);
    gpu.event_types |= 0x100;  // a changed layout
  }
  fields.ReadNumber("eventTypes", gpu.event_types);
  std::vector<std::string> addresses;
  std::vector<int> numa;
  fields.ReadList("pci", addresses);
  fields.ReadList("numa", numa);
  if (addresses.empty() && machine.platform == Platform::kTegra) {
    MakeIntegrated(gpu);
    addresses = {"00:00"};
  }
  if (addresses.empty()) fields.Mistake("pci must list an address for each GPU");
  for (std::size_t i = 0; i < addresses.size() && machine.gpu_count < most; ++i) {
    const auto pci = ParsePci(addresses[i]);
    if (!pci) return fields.Mistake("\"" + addresses[i] + "\" is not a PCI address such as 1B:00");
    const unsigned slot = machine.gpu_count++;
    machine.order[slot] = slot;
    machine.gpus[slot] = gpu;
    machine.gpus[slot].pci = *pci;
    machine.gpus[slot].numa_node = i < numa.size() ? numa[i] : -1;
    SetText(machine.gpus[slot].uuid,
            (gpu.on_pci_bus ? "GPU-" : "") + UuidOf(fmt::format("{}/{}", identity, slot)));
  }
}

void Connect(Machine& machine, unsigned from, const Link& link) {
  const auto free = std::ranges::find(machine.links[from], int{kNoLink}, &Link::end);
  if (free != std::end(machine.links[from])) *free = link;
}

void ReadLinks(const Value& map, Machine& machine, std::string& mistake) {
  Fields fields(map, mistake);
  if (const Value* disabled = fields.Find("disabled")) {
    machine.nvlink_disabled = disabled->AsBool().value_or(false);
  }
  unsigned to_switches = 0;
  fields.ReadNumber("nvswitch", to_switches);
  // Neighbouring links of a GPU end in different switches.
  const unsigned switches = to_switches >= 18 ? 4 : 6;
  for (unsigned gpu = 0; gpu < machine.gpu_count; ++gpu) {
    for (unsigned i = 0; i < to_switches; ++i) {
      Connect(machine, gpu,
              {.end = kLinkToSwitch,
               .remote = {.bus = 0xE0 + i % switches},
               .remote_pci_id = 0x22A310DE});
    }
  }
  const Value* pairs = fields.Find("pairs");
  for (const Value& pair : pairs != nullptr ? pairs->items() : std::vector<Value>()) {
    std::vector<unsigned> numbers;
    for (const Value& item : pair.items()) {
      numbers.push_back(static_cast<unsigned>(item.AsInt().value_or(0)));
    }
    if (numbers.size() != 3) {
      return fields.Mistake(pair.line(), "a pair is [GPU, GPU, number of links]");
    }
    if (std::max(numbers[0], numbers[1]) >= machine.gpu_count) continue;
    for (unsigned i = 0; i < 2 * numbers[2]; ++i) {
      const Gpu& remote = machine.gpus[numbers[(i + 1) % 2]];
      Connect(machine, numbers[i % 2],
              {.end = kLinkToGpu, .remote = remote.pci, .remote_pci_id = remote.pci_id});
    }
  }
  unsigned ports = 0;
  fields.ReadNumber("ports", ports);
  for (unsigned gpu = 0; gpu < machine.gpu_count; ++gpu) {
    for (Link& link : machine.links[gpu] | std::views::take(ports)) {
      if (link.end == kNoLink) link.end = kUnconnected;
    }
  }
}

// The keys are names of functions.
void ReadCallTimes(const Value& map, Machine& machine, std::string& mistake) {
  Fields fields(map, mistake);
  for (std::size_t i = 0; i < kFunctions.size(); ++i) {
    fields.ReadNumber(std::string(kFunctions[i]), machine.call_us[i]);
  }
}

// NVML's levels of nvmlDeviceGetTopologyCommonAncestor.
std::uint8_t CommonAncestor(const Machine& machine, const std::vector<int>& switch_groups,
                            unsigned a, unsigned b) {
  if (a == b) return 0;
  if (std::max(a, b) < switch_groups.size() && switch_groups[a] == switch_groups[b]) return 10;
  if (machine.gpus[a].numa_node != machine.gpus[b].numa_node) return 50;
  return switch_groups.empty() ? 40 : 30;
}

void ReadMachine(const Value& map, const ProfileOptions& options, Machine& machine,
                 std::string& mistake) {
  const std::string identity = options.profile + "/" + options.seed;
  Fields fields(map, mistake);
  fields.Find("description");
  constexpr std::string_view kPlatforms[] = {"nvml", "tegra", "wsl", "none"};
  const auto platform = std::ranges::find(kPlatforms, fields.Text("platform", "nvml"));
  if (platform == std::end(kPlatforms)) {
    return fields.Mistake("platform must be nvml, tegra, wsl or none");
  }
  machine.platform = static_cast<Platform>(platform - kPlatforms);
  SetText(machine.driver_version, fields.Text("driver"));
  const std::string root = fields.Text("driverRoot", "/");
  if (!root.starts_with('/') || root.contains("..")) {
    fields.Mistake("driverRoot must be a path such as /run/nvidia/driver");
  }
  SetText(machine.driver_root, root.substr(1));
  machine.gke = fields.Text("driverLayout") == "gke";
  machine.usr_local = fields.Text("driverLayout") == "usr-local";
  const auto [major, minor] = TwoNumbers(fields.Text("cuda"));
  machine.cuda_version = static_cast<int>(major * 1000 + minor * 10);
  fields.ReadNumber("imexChannels", machine.imex_channels);

  const Value* gpus = fields.Find("gpus");
  for (const Value& entry : gpus != nullptr ? gpus->items() : std::vector<Value>()) {
    ReadGpus(entry, identity, options.gpus == 0 ? kMaxGpus : options.gpus, machine, mistake);
  }
  machine.driver_loaded = machine.driver_installed =
      machine.platform == Platform::kNvml || machine.gpu_count > 0;
  if (machine.driver_installed && !IsDriverVersion(machine.driver_version)) {
    fields.Mistake("driver must be a version such as 570.86.15");
  }
  if (const Value* links = fields.Find("links")) ReadLinks(*links, machine, mistake);
  if (const Value* times = fields.Find("callMicroseconds")) ReadCallTimes(*times, machine, mistake);
  std::vector<int> switch_groups;
  fields.ReadList("switchGroups", switch_groups);
  for (unsigned a = 0; a < machine.gpu_count; ++a) {
    for (unsigned b = 0; b < machine.gpu_count; ++b) {
      machine.common_ancestor[a][b] = CommonAncestor(machine, switch_groups, a, b);
    }
  }
  // Field 230, the recovery action, came with driver 565.
  const bool has_recovery_action = std::atoi(machine.driver_version) >= 565;
  const Value* fabric = fields.Find("fabric");
  for (Gpu& gpu : std::span(machine.gpus, machine.gpu_count)) {
    if (!has_recovery_action) gpu.recovery_action = -1;
    if (fabric == nullptr) continue;
    gpu.fabric_state = 3;
    Fields(*fabric, mistake).ReadNumber("clique", gpu.fabric_clique);
    // An HGX board has the clique 0, and only zeros as the UUID of its cluster.
    if (gpu.fabric_clique != 0)
      UuidOf(identity).copy(gpu.fabric_cluster, sizeof gpu.fabric_cluster);
  }
}

Result<std::string> ReadText(const std::string& profile) {
  if (!profile.contains('/') && !profile.ends_with(".yaml")) {
    const auto profiles = BuiltInProfiles();
    if (const auto found = profiles.find(profile); found != profiles.end()) {
      return std::string(found->second);
    }
    return Error(Code::kInvalidArgument,
                 fmt::format("no profile \"{}\"; there are {}, or give the path of a .yaml file",
                             profile, fmt::join(std::views::keys(profiles), ", ")));
  }
  std::ifstream file(profile, std::ios::binary);
  std::error_code error;
  if (!file || std::filesystem::is_directory(profile, error)) {
    const Error why = ErrnoError(file ? EISDIR : errno, profile + ": cannot be read as a profile");
    return Error(Code::kInvalidArgument, why.message());
  }
  constexpr std::streamsize kLargest = 1 << 20;
  std::string text(kLargest + 1, '\0');
  file.read(text.data(), kLargest + 1);
  if (file.gcount() > kLargest) {
    return Error(Code::kInvalidArgument, "profile " + profile + ": expected at most 1 MiB");
  }
  text.resize(static_cast<std::size_t>(file.gcount()));
  return text;
}

}  // namespace

bool IsDriverVersion(std::string_view text) {
  return text.contains('.') &&
         std::ranges::all_of(text, [](char c) { return (c >= '0' && c <= '9') || c == '.'; });
}

Status ReadProfile(const ProfileOptions& options, Machine& machine) {
  NDP_TRY(const std::string text, ReadText(options.profile));
  NDP_TRY(const Value map, doc::ParseYaml(text).Context("profile " + options.profile));
  if (map.is_null()) {
    return Error(Code::kInvalidArgument, "profile " + options.profile + ": the file is empty");
  }
  SetText(machine.profile, options.profile);
  std::string mistake;
  ReadMachine(map, options, machine, mistake);
  if (!mistake.empty()) {
    return Error(Code::kInvalidArgument, "profile " + options.profile + ": " + mistake);
  }
  if (options.gpus > machine.gpu_count) {
    return Error(Code::kInvalidArgument,
                 fmt::format("--gpus {}: profile {} has only {}", options.gpus, options.profile,
                             machine.gpu_count));
  }
  return {};
}

}  // namespace ndp::sim
