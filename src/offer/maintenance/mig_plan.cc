#include "maintenance/mig_plan.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <numeric>
#include <utility>

#include "base/text.h"
#include "inventory/expected_gpus.h"
#include "inventory/mig_profile.h"

namespace ndp::maintenance {
namespace {

using config::MigLayout;
using nvml::GpuInstance;
using nvml::GpuInstanceProfile;
using DeviceCounts = std::vector<config::MigDeviceCount>;

Error Misfit(std::string why) { return {Code::kInvalidArgument, std::move(why)}; }

// Without `compute_slices`, of a device that fills its GPU instance.
std::string DeviceName(const inventory::Gpu& gpu, const GpuInstanceProfile& profile,
                       std::optional<unsigned> compute_slices = {}) {
  const nvml::MigAttributes sizes{
      .gpu_instance_slices = profile.slices,
      .compute_instance_slices = compute_slices.value_or(profile.slices),
      .memory_mib = profile.memory_mib};
  return inventory::MigProfileName({.gpu_instance_profile = profile.number, .attributes = sizes},
                                   gpu.memory_bytes);
}

// Sorted. An instance without devices has a name too.
std::vector<std::string> DeviceNames(const GpuPlan& plan, const GpuInstances& instances) {
  std::vector<std::string> names;
  for (const GpuInstance& instance : instances) {
    const GpuInstanceProfile& profile = ProfileOf(plan.setup, instance);
    if (instance.compute_slices.empty()) names.push_back("empty " + DeviceName(plan.gpu, profile));
    for (const unsigned slices : instance.compute_slices) {
      names.push_back(DeviceName(plan.gpu, profile, slices));
    }
  }
  std::ranges::sort(names);
  return names;
}

std::string ProfilesText(const GpuPlan& plan) {
  std::vector<std::string> names;
  for (const GpuInstanceProfile& profile : plan.setup.profiles) {
    names.push_back(
        fmt::format("{} (up to {})", DeviceName(plan.gpu, profile), profile.max_instances));
  }
  return Join(names, ", ");
}

std::vector<Target> TargetsOfInstances(const inventory::Gpu& gpu, const GpuInstances& instances) {
  std::vector<Target> targets;
  for (const GpuInstance& each : instances) targets.push_back({"", gpu.uuid, each.id});
  return targets;
}

bool PassesFilter(const config::MigEntry& entry, const inventory::Gpu& gpu) {
  const auto matches = [&](const config::PciIdFilter& filter) {
    return filter.id == gpu.pci_id &&
           filter.subsystem_id.value_or(gpu.pci_subsystem_id) == gpu.pci_subsystem_id;
  };
  return entry.filters.empty() || std::ranges::any_of(entry.filters, matches);
}

const config::MigEntry* EntryFor(const MigLayout& layout, const inventory::Gpu& gpu) {
  const config::MigEntry* last = nullptr;
  for (const config::MigEntry& entry : layout.entries) {
    if (!PassesFilter(entry, gpu)) continue;
    if (!entry.indices || std::ranges::count(*entry.indices, gpu.configured_index()) > 0) {
      last = &entry;
    }
  }
  return last;
}

nvml::MigSetup SetupOf(const inventory::Gpu& gpu, const MigMemory& memory) {
  nvml::MigSetup setup = **gpu.mig_setup;
  if (setup.profiles.empty() && memory.profiles.contains(gpu.pci_id)) {
    setup.profiles = memory.profiles.at(gpu.pci_id);
  }
  // According to mig-parted, NVML's counts are wrong for the A30. It has one OFA engine.
  constexpr unsigned kA30 = 0x20B710DE;
  if (gpu.pci_id != kA30) return setup;
  for (GpuInstanceProfile& profile : setup.profiles) {
    profile.max_instances =
        profile.ofa_engines > 0 ? 1 : static_cast<unsigned>(profile.placements.size());
  }
  return setup;
}

// What a default name means for this GPU. Empty if it has no such profiles.
DeviceCounts DefaultDevices(const MigLayout& layout, const GpuPlan& plan) {
  std::map<unsigned, config::MigDeviceCount> smallest;  // of the plain profiles, by slices
  for (const GpuInstanceProfile& profile : plan.setup.profiles) {
    const config::MigDeviceCount all{DeviceName(plan.gpu, profile), profile.slices,
                                     profile.max_instances};
    if (layout.kind == MigLayout::Kind::kOneProfile) {
      if (all.profile == layout.profile) return {all};
    } else if (all.profile.ends_with("gb") && all.count > smallest[profile.slices].count) {
      smallest[profile.slices] = all;
    }
  }
  const unsigned total = smallest.empty() ? 0 : smallest.rbegin()->first;
  if (total != 7 && total != 4) return {};
  DeviceCounts balanced;
  for (unsigned slices = 1; slices <= total / 2; ++slices) {
    if (!smallest.contains(slices)) return {};
    balanced.push_back({smallest[slices].profile, slices, slices == 1 ? 2U : 1U});
  }
  return balanced;
}

// Devices share a GPU instance of their profile while it has room.
Result<GpuInstances> InstancesFor(DeviceCounts devices, const GpuPlan& plan) {
  std::ranges::sort(devices, std::greater(), &config::MigDeviceCount::compute_slices);
  GpuInstances instances;
  for (const config::MigDeviceCount& device : devices) {
    const auto profile =
        std::ranges::find(plan.setup.profiles, device.profile,
                          [&](const auto& each) { return DeviceName(plan.gpu, each); });
    if (profile == plan.setup.profiles.end()) {
      return Misfit(fmt::format("no profile {}; it has {}", device.profile, ProfilesText(plan)));
    }
    const unsigned part = device.compute_slices;
    if (!config::HasComputeInstance(profile->slices, part)) {
      return Misfit(fmt::format("a {} has no compute instance of {} slices", device.profile, part));
    }
    const auto has_room = [&](const GpuInstance& each) {
      const auto& used = each.compute_slices;
      return each.profile_id == profile->id &&
             std::accumulate(used.begin(), used.end(), part) <= profile->slices;
    };
    for (unsigned i = 0; i < device.count; ++i) {
      auto instance = std::ranges::find_if(instances, has_room);
      if (instance == instances.end()) {
        instance = instances.insert(instance, GpuInstance{.profile_id = profile->id});
      }
      instance->compute_slices.push_back(part);
    }
  }
  return instances;
}

Result<InstanceChanges> PlanInstances(const DeviceCounts& devices, const GpuPlan& plan,
                                      const std::vector<ledger::Holder>& holders,
                                      const MigMemory& memory) {
  const GpuInstances& present = plan.setup.instances;
  if (!plan.enable) return InstanceChanges{.destroy = present};
  NDP_TRY(const GpuInstances wanted, InstancesFor(devices, plan));
  const std::vector<std::string> names = DeviceNames(plan, wanted);
  // Another program may have grouped the same devices differently.
  if (names == DeviceNames(plan, present)) return InstanceChanges{.keep = present};
  std::set<unsigned> held;
  for (const Target& instance : TargetsOfInstances(plan.gpu, present)) {
    for (const ledger::Holder& holder : holders) {
      if (holder.device.Overlaps(instance)) held.insert(*instance.gpu_instance);
    }
  }
  const auto former = memory.places.find(plan.gpu.uuid);
  auto changes = PlaceInstances(plan.setup, wanted, held,
                                former == memory.places.end() ? GpuInstances() : former->second);
  if (changes) return *std::move(changes);
  std::vector<std::string> counts;
  for (const std::string& name : std::set(names.begin(), names.end())) {
    counts.push_back(fmt::format("{} × {}", std::ranges::count(names, name), name));
  }
  return Misfit(fmt::format("not enough slices, memory or media engines for {}; it has {}",
                            Join(counts, " and "), ProfilesText(plan)));
}

// NVML opens the device node of each instance that it makes. Without the node, the instance stays
// empty, and NVML cannot even destroy it.
Status CheckMigNodes(const GpuPlan& plan, const inventory::MachineState& machine) {
  const bool creates =
      plan.lacks_profiles || !plan.changes.create.empty() || !plan.changes.create_later.empty();
  if (!creates) return {};
  for (const std::string& node : plan.gpu.required_mig_nodes) {
    if (machine.device_nodes.contains(node)) continue;
    return Misfit(fmt::format(
        "the driver may not make device nodes (DeviceFileModify is 0), and {} is missing: load the "
        "nvidia module without NVreg_ModifyDeviceFiles=0, or make all nodes of this GPU that "
        "/proc/driver/nvidia-caps/mig-minors lists",
        node));
  }
  return {};
}

// Adds the GPU to `node`, unless the layout leaves it alone.
Status PlanGpu(const MigLayout& layout, const inventory::Gpu& gpu,
               const inventory::MachineState& machine, const std::vector<ledger::Holder>& holders,
               const MigMemory& memory, MigPlan& node) {
  const config::MigEntry* entry = EntryFor(layout, gpu);
  if (entry == nullptr && layout.kind == MigLayout::Kind::kEntries) return {};
  GpuPlan plan{.gpu = gpu, .enable = entry == nullptr || entry->enabled};
  if (!gpu.mig_mode && !gpu.mig_failure) {
    if (entry == nullptr || !entry->indices || !entry->enabled) return {};
    return Misfit(fmt::format("it has no MIG, but {} names it", entry->where.Text()));
  }
  if (gpu.mig_mode && !gpu.mig_enabled() && !plan.enable) {
    node.gpus.push_back(std::move(plan));
    return {};
  }
  const auto failure = gpu.mig_setup && !*gpu.mig_setup ? gpu.mig_setup->error() : gpu.mig_failure;
  // A broken GPU must not keep the layout from the others.
  if (failure && !failure->no_permission() && !failure->unsupported()) {
    node.complete = false;
    node.unreadable[gpu.uuid] = failure->Message();
    return {};
  }
  if (failure) {
    const char* advice = gpu.required_mig_nodes.empty()
                             ? kLayoutNeedsPrivileges
                             : "; make the device nodes of its instances, which the driver may not";
    return Misfit(fmt::format("its MIG setup cannot be read: {}{}", failure->Message(),
                              failure->no_permission() ? advice : ""));
  }
  plan.setup = SetupOf(gpu, memory);
  plan.lacks_profiles = plan.setup.profiles.empty() && !gpu.mig_enabled() &&
                        (entry == nullptr || !entry->devices.empty());
  if (!plan.lacks_profiles) {
    const DeviceCounts devices = entry != nullptr ? entry->devices : DefaultDevices(layout, plan);
    if (entry == nullptr && devices.empty()) return {};
    NDP_TRY(plan.changes, PlanInstances(devices, plan, holders, memory));
  }
  NDP_TRY(CheckMigNodes(plan, machine));
  node.gpus.push_back(std::move(plan));
  return {};
}

// For a GPU that cannot be read, by what was last seen of it. False if in doubt.
bool SeemsToName(const MigLayout& layout, inventory::Gpu gpu,
                 const inventory::MachineState& machine) {
  if (!gpu.mig_mode) return false;
  if (layout.kind == MigLayout::Kind::kBalanced) return true;
  const auto has_profile = [&](const inventory::MigDevice& mig) {
    return mig.profile == layout.profile;
  };
  if (layout.kind == MigLayout::Kind::kOneProfile) return std::ranges::any_of(gpu.mig, has_profile);
  // The PCI ids are not stored, but another GPU of the model has the same.
  for (const inventory::Gpu& other : machine.gpus) {
    if (gpu.pci_id != 0 || other.model() != gpu.model()) continue;
    gpu.pci_id = other.pci_id;
    gpu.pci_subsystem_id = other.pci_subsystem_id;
  }
  return EntryFor(layout, gpu) != nullptr;
}

bool IsUnread(const inventory::MachineState& machine, const inventory::Gpu& gpu) {
  return !inventory::WasScanned(machine, gpu) || (gpu.mig_mode && !gpu.mig_setup);
}

// The node would have the layout, but offer nothing that works.
Status CheckStrategy(config::MigStrategy strategy, const MigPlan& plan,
                     const inventory::MachineState& machine) {
  if (strategy == config::MigStrategy::kNone && std::ranges::any_of(plan.gpus, &GpuPlan::enable)) {
    return Misfit("the MIG strategy none advertises no MIG devices: expected mixed or single");
  }
  if (strategy != config::MigStrategy::kSingle ||
      std::ranges::any_of(plan.gpus, &GpuPlan::lacks_profiles)) {
    return {};
  }
  std::set<std::string> kinds;
  for (const auto after = MachineAfter(plan, machine); const inventory::Gpu& gpu : after.gpus) {
    if (!gpu.excluded.empty() || IsUnread(machine, gpu) || plan.unreadable.contains(gpu.uuid) ||
        plan.left_out.contains(gpu.uuid)) {
      continue;
    }
    if (gpu.mig.empty()) kinds.insert(gpu.mig_enabled() ? "empty GPUs" : "whole GPUs");
    for (const inventory::MigDevice& mig : gpu.mig) kinds.insert(mig.profile);
  }
  if (kinds.size() < 2) return {};
  return Misfit(
      fmt::format("the MIG strategy single needs one kind of device, but there would be "
                  "{}: expected the strategy mixed",
                  fmt::join(kinds, ", ")));
}

}  // namespace

std::vector<Target> GpuPlan::StepTargets() const {
  if (switches_mode()) return {Target{.gpu = gpu.uuid}};
  return TargetsOfInstances(gpu, changes.destroy);
}

std::vector<Target> GpuPlan::LaterTargets() const {
  return TargetsOfInstances(gpu, changes.destroy_later);
}

std::string GpuPlan::Text() const {
  std::vector<std::string> steps;
  const auto add = [&](std::string_view verb, const GpuInstances& instances) {
    std::vector<std::string> parts;
    for (const GpuInstance& each : instances) {
      parts.push_back(
          fmt::format("{} at {}", Join(DeviceNames(*this, {each}), " and "), each.placement.start));
    }
    if (!parts.empty()) steps.push_back(fmt::format("{} {}", verb, Join(parts, ", ")));
  };
  add("keep", changes.keep);
  add("destroy", changes.destroy);
  if (sets_mode()) steps.emplace_back(enable ? "turn MIG on" : "turn MIG off");
  if (lacks_profiles) steps.emplace_back("only then does this driver tell what fits");
  add("create", changes.create);
  add("later destroy", changes.destroy_later);
  add("later create", changes.create_later);
  return Join(steps, "; ");
}

Status CheckIndices(const MigLayout& layout, const inventory::MachineState& machine) {
  std::set<std::int64_t> present;
  for (const inventory::Gpu& gpu : machine.gpus) present.insert(gpu.configured_index());
  for (const config::MigEntry& entry : layout.entries) {
    // If every GPU has an entry, the layout was only written for larger nodes too.
    const auto may_be_meant = [&](const inventory::Gpu& gpu) {
      return gpu.mig_mode && PassesFilter(entry, gpu) && EntryFor(layout, gpu) == nullptr;
    };
    if (!entry.indices || std::ranges::none_of(machine.gpus, may_be_meant)) continue;
    for (const std::int64_t index : *entry.indices) {
      if (present.contains(index)) continue;
      return Misfit(fmt::format("{}: this node has no GPU {}; it has {}", entry.where.Text(), index,
                                fmt::join(present, ", ")));
    }
  }
  return {};
}

Result<MigPlan> PlanMig(const MigLayout& layout, config::MigStrategy strategy,
                        const inventory::MachineState& machine,
                        const std::vector<ledger::Holder>& holders, const MigMemory& memory,
                        Misfits misfits) {
  MigPlan plan{.complete = machine.platform != inventory::Platform::kUnknown};
  if (const Status known = CheckIndices(layout, machine);
      !known.ok() && misfits == Misfits::kRefuse) {
    // It may be the index of a broken GPU that the driver has never shown.
    const auto is_new = [&](const inventory::UnreadableGpu& gpu) {
      return machine.FindIndex(gpu.index) == nullptr;
    };
    if (machine.unlisted.empty() && std::ranges::none_of(machine.unreadable, is_new)) {
      return known.error();
    }
    plan.complete = false;
  }
  const inventory::Gpu* capable = nullptr;
  for (const inventory::Gpu& gpu : machine.gpus) {
    if (!gpu.excluded.empty()) continue;
    if (IsUnread(machine, gpu)) {
      plan.complete = false;
      if (SeemsToName(layout, gpu, machine)) plan.named.insert(gpu.uuid);
      continue;
    }
    if (gpu.mig_setup && *gpu.mig_setup) capable = &gpu;
    const Status fits = PlanGpu(layout, gpu, machine, holders, memory, plan);
    if (!fits.ok() && misfits == Misfits::kRefuse) {
      return fits.error().WithContext(fmt::format("GPU {} ({})", gpu.index, gpu.model()));
    }
    if (!fits.ok()) plan.left_out[gpu.uuid] = fits.error().message();
    if (plan.unreadable.contains(gpu.uuid) && SeemsToName(layout, gpu, machine)) {
      plan.named.insert(gpu.uuid);
    }
  }
  for (const GpuPlan& each : plan.gpus) plan.named.insert(each.gpu.uuid);
  if (plan.gpus.empty() && plan.complete && capable != nullptr) {
    return Misfit(fmt::format("it is for none of this node's GPUs; GPU {} ({}, 0x{:08X}) has {}",
                              capable->index, capable->model(), capable->pci_id,
                              ProfilesText({*capable, SetupOf(*capable, memory)})));
  }
  NDP_TRY(CheckStrategy(strategy, plan, machine));
  const auto may_have_mig = [](const inventory::Gpu& gpu) {
    return gpu.mig_mode || gpu.mig_failure;
  };
  plan.no_gpu_has_mig = plan.complete && !machine.gpus.empty() && machine.unreadable.empty() &&
                        std::ranges::none_of(machine.gpus, may_have_mig);
  return plan;
}

inventory::MachineState MachineAfter(const MigPlan& plan, inventory::MachineState machine) {
  for (const GpuPlan& each : plan.gpus) {
    inventory::Gpu& gpu = *std::ranges::find(machine.gpus, each.gpu.uuid, &inventory::Gpu::uuid);
    gpu.mig_mode = {each.enable, each.enable};
    std::erase_if(gpu.mig, [&](const inventory::MigDevice& mig) {
      return std::ranges::count(each.changes.keep, mig.gpu_instance, &GpuInstance::id) == 0;
    });
    for (const GpuInstances* made : {&each.changes.create, &each.changes.create_later}) {
      for (std::string& name : DeviceNames(each, *made)) {
        inventory::MigDevice mig;
        while (std::ranges::count(gpu.mig, mig.slot, &inventory::MigDevice::slot) > 0) ++mig.slot;
        mig.uuid = fmt::format("MIG-new-{}-{}", gpu.index, mig.slot);
        for (const GpuInstanceProfile& profile : each.setup.profiles) {
          if (name.ends_with(DeviceName(gpu, profile)))
            mig.attributes = {.memory_mib = profile.memory_mib};
        }
        mig.profile = std::move(name);
        gpu.mig.push_back(std::move(mig));
      }
    }
  }
  return machine;
}

}  // namespace ndp::maintenance
