#include "dra/devices.h"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <cstdint>
#include <optional>
#include <ranges>
#include <set>
#include <span>
#include <tuple>
#include <utility>

#include "base/text.h"
#include "ledger/ledger.h"

namespace ndp::dra {
namespace {

using doc::Value;
using inventory::Gpu;

// By NVML's numbers.
constexpr std::string_view kBrands[] = {
    "",          "Quadro",      "Tesla",     "NVS",        "Grid",      "GeForce",
    "Titan",     "NvidiaVApps", "NvidiaVPC", "NvidiaVCS",  "NvidiaVWS", "NvidiaCloudGaming",
    "QuadroRTX", "NvidiaRTX",   "Nvidia",    "GeForceRTX", "TitanRTX"};
constexpr std::string_view kArchitectures[] = {
    "",          "",       "Kepler", "Maxwell",      "Pascal",
    "Volta",     "Turing", "Ampere", "Ada Lovelace", "Hopper",
    "Blackwell", "",       "",       "Rubin"};
constexpr std::string_view kAddressingModes[] = {"None", "HMM", "ATS"};

std::string_view NameIn(std::span<const std::string_view> names, std::optional<unsigned> number) {
  return number && *number < names.size() && !names[*number].empty() ? names[*number] : "Unknown";
}

// Three numbers without leading zeros: "570.133.07" is 570.133.7.
std::string SemanticVersion(std::string_view version) {
  std::uint64_t numbers[3] = {};
  const std::vector<std::string_view> parts = Split(version, '.');
  for (std::size_t i = 0; i < std::min<std::size_t>(parts.size(), 3); ++i) {
    numbers[i] = ParseUnsigned(parts[i]).value_or(0);
  }
  return fmt::format("{}.{}.{}", numbers[0], numbers[1], numbers[2]);
}

// In the form that the API server gives back.
Value Capacity(std::uint64_t amount) {
  constexpr std::string_view kUnits[] = {"", "Ki", "Mi", "Gi", "Ti"};
  std::size_t unit = 0;
  for (; amount != 0 && amount % 1024 == 0 && unit + 1 < std::size(kUnits); ++unit) amount /= 1024;
  return doc::MapOf({{"value", fmt::format("{}{}", amount, kUnits[unit])}});
}

// A claim that names no amount gets all of it. The names are those of NVIDIA's driver.
Value SharedMemory(std::uint64_t bytes) {
  Value memory = Capacity(bytes >> 20 << 20);  // the API server wants a multiple of the step
  const Value all = memory.At("value");
  memory.Set(
      "requestPolicy",
      doc::MapOf({{"default", all},
                  {"validRange", doc::MapOf({{"min", "1Mi"}, {"max", all}, {"step", "1Mi"}})}}));
  return memory;
}

std::string MigName(const std::string& gpu, const inventory::MigDevice& mig) {
  std::string profile;
  for (const char c : ToLower(mig.profile)) {
    if (c != '.') profile += std::isalnum(static_cast<unsigned char>(c)) != 0 ? c : '-';
  }
  std::string name =
      fmt::format("{}-mig-{}-{}-{}", gpu, profile, mig.profile_id, mig.placement.start);
  // NVIDIA's names do not tell the compute instances of one GPU instance apart.
  const bool is_part = mig.attributes && mig.attributes->compute_instance_slices <
                                             mig.attributes->gpu_instance_slices;
  if (is_part && mig.compute_instance > 0) name += fmt::format("-ci{}", mig.compute_instance);
  return name;
}

// The lowest number of the GPUs that NVLinks join it with, also through others. A link that has
// gone down still counts, so that the group stays.
std::uint64_t NvLinkGroup(const Gpu& gpu, const inventory::Links& links, const DeviceNames& names) {
  std::set<std::string_view> group = {gpu.uuid};
  for (std::size_t size = 0; std::exchange(size, group.size()) != group.size();) {
    for (const auto& [ends, pair] : links.pairs) {
      if ((pair.nvlinks > 0 || pair.had_nvlinks) && group.contains(ends.first)) {
        group.insert(ends.second);
      }
    }
  }
  std::uint64_t lowest = UINT32_MAX;
  for (const auto& [uuid, name] : names) {
    if (!group.contains(uuid)) continue;
    lowest = std::min(lowest, ParseUnsigned(name.substr(name.find('-') + 1)).value_or(lowest));
  }
  return lowest;
}

class Attributes {
 public:
  void Text(std::string_view name, std::string_view text) {
    Set(name, "string", text.substr(0, kMaxAttributeSize));
  }
  void Version(std::string_view name, std::string_view version) {
    Set(name, "version", SemanticVersion(version));
  }
  void Set(std::string_view name, std::string_view kind, Value value) {
    map_.Set(name, doc::MapOf({{kind, std::move(value)}}));
  }
  const Value& map() const { return map_; }

 private:
  Value map_ = Value::Map();
};

// A MIG device has those of its GPU too.
Attributes AttributesOf(const Gpu& gpu, const nvml::DriverInfo& driver,
                        const SliceOptions& options) {
  Attributes out;
  out.Text("productName", gpu.model());
  out.Text("brand", NameIn(kBrands, gpu.brand));
  out.Text("architecture", NameIn(kArchitectures, gpu.architecture));
  const auto [major, minor] = gpu.compute_capability.value_or(std::pair(0, 0));
  out.Version("cudaComputeCapability", fmt::format("{}.{}", major, minor));
  out.Version("driverVersion", driver.driver_version);
  out.Version("cudaDriverVersion",
              fmt::format("{}.{}", driver.cuda_version / 1000, driver.cuda_version % 1000 / 10));
  if (gpu.addressing_mode) {
    out.Text("addressingMode",
             NameIn(kAddressingModes, static_cast<unsigned>(*gpu.addressing_mode)));
  }
  out.Text("resource.kubernetes.io/pciBusID", gpu.pci_bus_id);
  if (const auto root = options.pcie_roots.find(gpu.pci_bus_id); root != options.pcie_roots.end()) {
    out.Text("resource.kubernetes.io/pcieRoot", root->second);
  }
  if (gpu.numa_node.value_or(-1) >= 0) {
    out.Set("resource.kubernetes.io/numaNode", "int", gpu.numa_node.value_or(0));
  }
  return out;
}

Value CapacityOf(const inventory::MigDevice& mig) {
  const nvml::MigAttributes has = mig.attributes.value_or(nvml::MigAttributes());
  Value out = doc::MapOf({{"memory", Capacity(has.memory_mib << 20)},
                          {"multiprocessors", Capacity(has.multiprocessors)},
                          {"copyEngines", Capacity(has.copy_engines)},
                          {"decoders", Capacity(has.decoders)},
                          {"encoders", Capacity(has.encoders)},
                          {"jpegEngines", Capacity(has.jpeg_engines)},
                          {"ofaEngines", Capacity(has.ofa_engines)}});
  // No GPU has more, and a device may have only 32 attributes and capacities.
  constexpr unsigned kMemorySlices = 8;
  for (unsigned i = 0; i < std::min(mig.placement.size, kMemorySlices); ++i) {
    out.Set(fmt::format("memorySlice{}", mig.placement.start + i), Capacity(1));
  }
  return out;
}

// The key without its domain, and the value.
std::pair<std::string_view, std::string> TaintOf(const Reason& reason) {
  if (const auto xid = reason.xid()) return {"xid", fmt::to_string(*xid)};
  if (reason == Reason::kGpuLost || reason == Reason::kGpuMissing) return {"gpu-lost", ""};
  if (reason == Reason::kEventsNotWatched) return {"unmonitored", ""};
  // The name may be from a stored file, and a bad value would cost the whole slice.
  return {"unhealthy", IsUid(reason.name()) ? reason.name() : ""};
}

// The conditions that give the device a taint, the most important first.
std::vector<std::pair<ConditionSource, const Condition*>> TaintingConditions(const Target& device,
                                                                             const Conditions& all,
                                                                             bool harmless_too) {
  std::vector<std::pair<ConditionSource, const Condition*>> found;
  for (const auto& [source, conditions] : all.all()) {
    // What an XID has caused is found a moment later, and would cost another write.
    const bool has_xid = std::ranges::any_of(conditions, [&](const Condition& each) {
      return each.blocks && each.reason.xid() && each.target.Overlaps(device);
    });
    for (const Condition& each : conditions) {
      if (has_xid && each.blocks && !each.reason.xid()) continue;
      const bool tells = harmless_too && each.reason == Reason::kEventsNotWatched;
      if ((each.blocks || tells) && each.target.Overlaps(device)) found.emplace_back(source, &each);
    }
  }
  return found;
}

struct Taint {
  std::string key, value, effect;
  // The first of its conditions that is not a change under way; null if there is none.
  const Condition* lasting = nullptr;
};

// One for each key. The most important condition gives the value.
std::vector<Taint> FindTaints(const Target& device, const Conditions& conditions,
                              const std::vector<Condition>& evicting, bool harmless_too) {
  std::vector<Taint> taints;
  for (const auto& [source, each] : TaintingConditions(device, conditions, harmless_too)) {
    const auto [name, value] = TaintOf(each->reason);
    const std::string key = fmt::format("{}/{}", report::kDraDriver, name);
    auto taint = std::ranges::find(taints, key, &Taint::key);
    if (taint == taints.end()) {
      taint = taints.insert(taint, {key, value, each->blocks ? "NoSchedule" : "None"});
    }
    // The taint of an XID also stands for the device's other faults.
    const auto evicts = [&device, &own = *each](const Condition& fault) {
      return fault.target.Overlaps(device) && (own.reason.xid() || fault == own);
    };
    if (std::ranges::any_of(evicting, evicts)) taint->effect = "NoExecute";
    const bool is_change =
        each->cause == Cause::kTransition ||
        (source == ConditionSource::kMaintenance && each->cause != Cause::kFault);
    if (!is_change && taint->lasting == nullptr) taint->lasting = each;
  }
  return taints;
}

Value TaintsOf(const Target& device, const resources::Inputs& in, const SliceOptions& options) {
  Value taints = Value::List();
  for (const Taint& taint :
       FindTaints(device, in.conditions, options.evicting, options.harmless_taints)) {
    Value& out = taints.items().emplace_back(doc::MapOf({{"key", taint.key}}));
    if (!taint.value.empty()) out.Set("value", taint.value);
    out.Set("effect", taint.effect);
  }
  return taints;
}

Value DeviceOf(const resources::Inputs& in, const std::string& resource,
               const resources::Device& device, const Gpu& gpu, const DeviceNames& names,
               const SliceOptions& options, bool by_memory) {
  Attributes attributes = AttributesOf(gpu, in.machine->driver, options);
  attributes.Text("type", device.mig() ? "mig" : "gpu");
  attributes.Text("uuid", device.uuid);
  if (options.resource_names && resource.size() <= kMaxAttributeSize) {
    attributes.Text("resourceName", resource);
  }
  if (device.shared()) {
    attributes.Set("replicas", "int", std::min(device.replicas, options.shares.most_replicas));
  }
  Value out = doc::MapOf({{"name", names.at(device.uuid)}});
  const auto mig = std::ranges::find(gpu.mig, device.uuid, &inventory::MigDevice::uuid);
  if (mig != gpu.mig.end()) {
    attributes.Text("parentUUID", gpu.uuid);
    attributes.Text("profile", mig->profile);
    out.Set("capacity", CapacityOf(*mig));
  } else {
    if (in.machine->links != nullptr) {
      attributes.Set("nvlinkGroup", "int", NvLinkGroup(gpu, *in.machine->links, names));
    }
    std::uint64_t bytes = gpu.memory_bytes.value_or(0);
    const std::uint64_t limit_mib = device.mps ? device.mps->memory_mib : device.share_limit_mib;
    if (limit_mib > 0) bytes = std::min(bytes, limit_mib << 20);
    out.Set("capacity",
            doc::MapOf({{"memory", by_memory ? SharedMemory(bytes) : Capacity(bytes)}}));
    if (by_memory) {
      out.Set("allowMultipleAllocations", true);
      attributes.Set("memoryEnforced", "bool", options.enforced.contains(device.uuid));
    }
  }
  out.Set("attributes", attributes.map());
  if (Value taints = TaintsOf(device.target(resource), in, options); !taints.items().empty()) {
    out.Set("taints", std::move(taints));
  }
  return out;
}

// No new claim may get the name, even if the GPU's other names have no taint.
Value RetainedDeviceOf(const resources::Inputs& in, const std::string& name,
                       const RetainedDevice& held, const Gpu& gpu, const DeviceNames& names,
                       const SliceOptions& options) {
  Value out = DeviceOf(in, held.resource, held.device, gpu, names, options, held.by_memory);
  out.Set("name", name);
  // Without configured limits, ndp no longer queries the persistence mode that this depends on.
  if (held.by_memory && held.memory_enforced)
    out.Find("attributes")->Set("memoryEnforced", doc::MapOf({{"bool", true}}));
  if (const auto replica = ReplicaOf(name)) {
    out.Find("attributes")->Set("replica", doc::MapOf({{"int", *replica}}));
    out.Find("attributes")->Set("replicas", doc::MapOf({{"int", held.device.replicas}}));
  }
  const auto [kind, value] = TaintOf(Reason::kHeldByPod);
  const std::string key = fmt::format("{}/{}", report::kDraDriver, kind);
  std::vector<Value> taints = out.At("taints").items();
  if (std::ranges::none_of(taints, [&key](const Value& each) { return each.TextAt("key") == key; }))
    taints.push_back(doc::MapOf({{"key", key}, {"value", value}, {"effect", "NoSchedule"}}));
  out.Set("taints", std::move(taints));
  return out;
}

// The scheduler runs a claim's selectors before it looks at taints. If one reads a key that a
// device lacks, it places the pod on no node at all. So a broken GPU must not lose an attribute.
void FillGaps(std::vector<Value>& devices) {
  const std::pair<std::string_view, Value> unknowns[] = {
      {"addressingMode", doc::MapOf({{"string", "Unknown"}})},
      {"resource.kubernetes.io/pcieRoot", doc::MapOf({{"string", "Unknown"}})},
      {"resource.kubernetes.io/numaNode", doc::MapOf({{"int", -1}})}};
  const auto is_blocked = [](const Value& device) {
    return std::ranges::any_of(device.At("taints").items(),
                               [](const Value& taint) { return taint.TextAt("effect") != "None"; });
  };
  for (const auto& unknown : unknowns) {
    const auto has = [&unknown](const Value& device) {
      return device.At("attributes").Find(unknown.first) != nullptr;
    };
    const bool is_usual = std::ranges::any_of(devices, has);
    for (Value& device : devices) {
      if (has(device) || !(is_usual || is_blocked(device))) continue;
      device.Find("attributes")->Set(unknown.first, unknown.second);
    }
  }
}

}  // namespace

std::vector<GpuNumber> NumberGpus(const inventory::MachineState& machine,
                                  std::vector<GpuNumber> known) {
  std::vector<const Gpu*> left;
  for (const Gpu& gpu : machine.gpus) left.push_back(&gpu);
  std::set<unsigned> given;
  // Gives each GPU that is left the first number that fits it.
  const auto give = [&](bool (*fits)(const Gpu&, const GpuNumber&)) {
    for (const Gpu* gpu : std::exchange(left, {})) {
      const auto entry = std::ranges::find_if(known, [&](const GpuNumber& each) {
        return !given.contains(each.number) && fits(*gpu, each);
      });
      if (entry == known.end()) {
        left.push_back(gpu);
        continue;
      }
      *entry = {entry->number, gpu->uuid, gpu->pci_bus_id};
      given.insert(entry->number);
    }
  };
  give([](const Gpu& gpu, const GpuNumber& n) { return gpu.present && gpu.uuid == n.uuid; });
  give([](const Gpu& gpu, const GpuNumber& n) {
    return gpu.present && gpu.pci_bus_id == n.pci_bus_id;
  });
  give([](const Gpu& gpu, const GpuNumber& n) { return gpu.uuid == n.uuid; });

  const auto is_used = [&](unsigned number) {
    return std::ranges::count(known, number, &GpuNumber::number) > 0;
  };
  std::ranges::stable_partition(left, &Gpu::present);  // a missing GPU may have lost its minor
  for (const Gpu* gpu : std::exchange(left, {})) {
    if (gpu->minor && !is_used(*gpu->minor)) {
      known.push_back({*gpu->minor, gpu->uuid, gpu->pci_bus_id});
    } else {
      left.push_back(gpu);
    }
  }
  for (unsigned number = 0; const Gpu* gpu : left) {
    while (is_used(number)) ++number;
    known.push_back({number, gpu->uuid, gpu->pci_bus_id});
  }
  return known;
}

DeviceNames NameDevices(const inventory::MachineState& machine,
                        const std::vector<GpuNumber>& numbers,
                        const std::map<std::string, std::string>& mig_names) {
  DeviceNames names;
  // A name that is invalid or used twice would cost the whole slice.
  const auto add = [&names](const std::string& uuid, const std::string& name) {
    if (IsDnsLabel(name) && UuidOf(names, name).empty()) names.emplace(uuid, name);
  };
  for (const Gpu& gpu : machine.gpus) {
    const auto entry = std::ranges::find(numbers, gpu.uuid, &GpuNumber::uuid);
    if (entry == numbers.end()) continue;
    const std::string name = fmt::format("gpu-{}", entry->number);
    add(gpu.uuid, name);
    for (const inventory::MigDevice& mig : gpu.mig) {
      const bool has_place = mig.placement.size > 0;
      if (const auto last = mig_names.find(mig.uuid); !has_place && last != mig_names.end()) {
        add(mig.uuid, last->second);
      } else if (!mig.profile.empty() && (has_place || gpu.present)) {
        add(mig.uuid, MigName(name, mig));
      }
    }
  }
  return names;
}

std::string UuidOf(const DeviceNames& names, std::string_view name) {
  const auto found =
      std::ranges::find(names, WithoutReplica(name), &DeviceNames::value_type::second);
  return found == names.end() ? "" : found->first;
}

std::vector<Value> SliceDevices(const resources::Inputs& in, const DeviceNames& names,
                                const SliceOptions& options) {
  // GPUs with conditions come last. Two instances must agree, so names decide the rest, not
  // indices. The scheduler takes the first free device, so replicas spread if they take turns.
  // A new instance does not know where programs have died, which costs one write in a rollout.
  const bool spreads =
      in.settings.plugin.shared_devices_allocation_policy != config::AllocationPolicy::kPacked;
  std::map<std::tuple<int, int, bool, std::string, int>, Value> sorted;
  for (const resources::Resource& resource : in.resources.resources) {
    for (const resources::Device& device : resource.devices) {
      const Gpu* gpu = in.machine->FindUuid(device.gpu_uuid);
      if (gpu == nullptr || !names.contains(device.uuid) || !names.contains(gpu->uuid)) continue;
      // A blocked device has a taint, so it need not move.
      const bool blocked = in.conditions.Blocking(device.target(resource.name)) != nullptr;
      const int concerns = blocked ? 0 : ledger::CountConcerns(gpu->uuid, in.conditions);
      const std::string& name = names.at(device.uuid);
      const std::string place = fmt::format("{:>16} {}", names.at(gpu->uuid), name);
      Value listed = DeviceOf(in, resource.name, device, *gpu, names, options,
                              options.shares.by_memory.contains(device.uuid));
      for (int n = 0; n < std::min(device.ids(), options.shares.most_replicas); ++n) {
        if (device.shared()) listed.Set("name", ReplicaName(name, n));
        if (device.shared()) listed.Find("attributes")->Set("replica", doc::MapOf({{"int", n}}));
        sorted[{concerns, spreads ? n : 0, !blocked && gpu->programs_died, place, n}] = listed;
      }
    }
  }
  std::vector<Value> devices;
  for (auto& [key, device] : sorted) devices.push_back(std::move(device));
  for (const auto& [name, held] : options.retained) {
    const Gpu* gpu = in.machine->FindUuid(held.device.gpu_uuid);
    // A name that is invalid or used twice would cost the whole slice.
    if (gpu == nullptr || !IsDnsLabel(name) || UuidOf(names, name) != held.device.uuid) continue;
    devices.push_back(RetainedDeviceOf(in, name, held, *gpu, names, options));
  }
  FillGaps(devices);
  return devices;
}

const Condition* FindUntolerated(const Target& device, const Conditions& conditions,
                                 const std::vector<Condition>& evicting,
                                 const std::vector<report::DraToleration>& tolerations) {
  for (const Taint& taint : FindTaints(device, conditions, evicting, /*harmless_too=*/false)) {
    const auto tolerates = [&taint](const report::DraToleration& one) {
      return (one.key.empty() || one.key == taint.key) &&
             (one.exists || one.value == taint.value) &&
             (one.effect.empty() || one.effect == taint.effect);
    };
    if (taint.lasting != nullptr && std::ranges::none_of(tolerations, tolerates))
      return taint.lasting;
  }
  return nullptr;
}

DeviceHealth HealthOf(std::string pool, std::string device, std::string_view uuid,
                      const resources::Inputs& in) {
  using enum DeviceHealth::Kind;
  DeviceHealth out{.pool = std::move(pool), .device = std::move(device)};
  if (uuid.empty()) {
    if (in.machine->gpus.empty()) return out;  // the driver has not come yet
    out.kind = kUnhealthy;
    out.message = "the node does not have this device now";
    return out;
  }
  out.kind = kHealthy;
  const OfferedDevice offered = FindOffered(in.resources, uuid);
  const Target target =
      offered.device != nullptr ? offered.target() : ledger::TargetOf("", uuid, *in.machine);
  for (const Condition& each : std::views::join(std::views::values(in.conditions.all()))) {
    if (!each.is_fault() || !each.target.Overlaps(target)) continue;
    out.kind = kUnhealthy;
    out.message = each.reason.name() + ": " + each.message;
    break;
  }
  return out;
}

}  // namespace ndp::dra
