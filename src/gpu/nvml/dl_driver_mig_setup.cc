// Reads and changes how a GPU is divided. A change may take long and then fail on a good GPU, so
// those calls go to the library directly, and close no gate.
#include <fmt/format.h>

#include <algorithm>
#include <functional>

#include "nvml/dl_driver.h"

namespace ndp::nvml {
namespace {

// NVML does not take the size of a list, and its counts are wrong for some GPUs. No GPU has more
// than 8 instances.
constexpr std::size_t kListRoom = 64;

bool IsNoSuchProfile(const Failure& failure) {
  return failure.status == kNotSupported || failure.status == kInvalidArgument;
}

template <typename Parent, typename Item>
Reply<std::vector<Item>> ListOfProfile(GpuQuery& gpu,
                                       const Function<Parent, unsigned, Item*, unsigned*>& function,
                                       Parent parent, unsigned profile_id) {
  std::vector<Item> items(kListRoom);
  unsigned count = kListRoom;
  NDP_TRY(gpu.Try(function, parent, profile_id, items.data(), &count));
  items.resize(std::min<std::size_t>(count, kListRoom));
  return items;
}

Reply<std::vector<abi::ComputeInstanceProfileInfo>> ComputeProfiles(GpuQuery& gpu,
                                                                    abi::GpuInstance instance) {
  std::vector<abi::ComputeInstanceProfileInfo> profiles;
  for (unsigned number = 0; number < abi::kComputeInstanceProfiles; ++number) {
    abi::ComputeInstanceProfileInfo profile{};
    const auto got = gpu.Try(gpu.lib.compute_instance_profile_info, instance, number,
                             abi::kSharedEngines, &profile);
    if (!got && IsNoSuchProfile(got.error())) continue;
    NDP_TRY(got);
    profiles.push_back(profile);
  }
  return profiles;
}

struct ComputeInstance {
  abi::ComputeInstance handle;
  unsigned slices;
};

Reply<std::vector<ComputeInstance>> ComputeInstances(GpuQuery& gpu, abi::GpuInstance instance) {
  NDP_TRY(const auto profiles, ComputeProfiles(gpu, instance));
  std::vector<ComputeInstance> all;
  for (const abi::ComputeInstanceProfileInfo& profile : profiles) {
    NDP_TRY(const auto handles,
            ListOfProfile(gpu, gpu.lib.compute_instances, instance, profile.id));
    for (const abi::ComputeInstance handle : handles) all.push_back({handle, profile.slices});
  }
  return all;
}

Reply<> AddGpuInstances(GpuQuery& gpu, unsigned profile_id, std::vector<GpuInstance>& out) {
  NDP_TRY(const auto handles, ListOfProfile(gpu, gpu.lib.gpu_instances, gpu.device, profile_id));
  for (const abi::GpuInstance handle : handles) {
    abi::GpuInstanceInfo info{};
    NDP_TRY(gpu.Try(gpu.lib.gpu_instance_info, handle, &info));
    NDP_TRY(const auto parts, ComputeInstances(gpu, handle));
    GpuInstance instance{.id = info.id,
                         .profile_id = info.profile_id,
                         .placement = {info.placement_start, info.placement_size}};
    for (const ComputeInstance& part : parts) instance.compute_slices.push_back(part.slices);
    std::ranges::sort(instance.compute_slices, std::greater());
    out.push_back(std::move(instance));
  }
  return {};
}

}  // namespace

Reply<MigSetup> DlDriver::ReadMigSetup(GpuQuery& gpu, bool enabled) {
  MigSetup setup;
  for (unsigned number = 0; number < abi::kGpuInstanceProfiles; ++number) {
    abi::GpuInstanceProfileInfo info{};
    const auto got = gpu.Try(gpu.lib.gpu_instance_profile_info, gpu.device, number, &info);
    if (!got && IsNoSuchProfile(got.error())) continue;
    NDP_TRY(got);
    const auto placements =
        ListOfProfile(gpu, gpu.lib.gpu_instance_placements, gpu.device, info.id);
    if (!placements && !enabled && IsNoSuchProfile(placements.error())) return MigSetup();
    NDP_TRY(placements);
    GpuInstanceProfile profile{.number = number,
                               .id = info.id,
                               .max_instances = info.instance_count,
                               .slices = info.slice_count,
                               .decoders = info.decoders,
                               .ofa_engines = info.ofa_engines,
                               .memory_mib = info.memory_mib};
    for (const auto& [start, size] : *placements) profile.placements.push_back({start, size});
    setup.profiles.push_back(std::move(profile));
    if (enabled) NDP_TRY(AddGpuInstances(gpu, info.id, setup.instances));
  }
  std::ranges::sort(setup.instances, {}, [](const auto& each) { return each.placement.start; });
  return setup;
}

Reply<GpuQuery> DlDriver::FindToChange(const std::string& pci_bus_id) {
  NDP_TRY(GpuQuery gpu, Find(pci_bus_id));
  const MutexLock lock(mutex_);
  kept_.erase(gpu.device);
  return gpu;
}

Reply<> DlDriver::SetMigMode(const std::string& pci_bus_id, bool enabled) {
  NDP_TRY(GpuQuery gpu, FindToChange(pci_bus_id));
  int activation = kSuccess;
  NDP_TRY(lib().Call(lib().set_mig_mode, gpu.device, enabled ? 1U : 0U, &activation));
  if (activation == kSuccess) return {};
  return std::unexpected(Failure{activation, lib().set_mig_mode.name, lib().ErrorText(activation)});
}

Reply<> DlDriver::CreateGpuInstance(const std::string& pci_bus_id, const GpuInstance& instance) {
  NDP_TRY(GpuQuery gpu, FindToChange(pci_bus_id));
  const abi::Placement placement{instance.placement.start, instance.placement.size};
  abi::GpuInstance handle = nullptr;
  // An interrupted change may have left the instance without compute instances.
  NDP_TRY(const auto present,
          ListOfProfile(gpu, lib().gpu_instances, gpu.device, instance.profile_id));
  for (const abi::GpuInstance each : present) {
    abi::GpuInstanceInfo info{};
    NDP_TRY(lib().Call(lib().gpu_instance_info, each, &info));
    if (info.placement_start == instance.placement.start) handle = each;
  }
  if (handle == nullptr) {
    NDP_TRY(lib().Call(lib().create_gpu_instance, gpu.device, instance.profile_id, &placement,
                       &handle));
  }
  NDP_TRY(const auto profiles, ComputeProfiles(gpu, handle));
  for (const unsigned slices : instance.compute_slices) {
    // Two profiles can have the same slices. The larger one uses all of a 1g.20gb, for example.
    // It could leave no room for other compute instances, so those get the first, as in mig-parted.
    const bool alone = instance.compute_slices.size() == 1;
    const abi::ComputeInstanceProfileInfo* best = nullptr;
    for (const abi::ComputeInstanceProfileInfo& profile : profiles) {
      if (profile.slices != slices) continue;
      if (best == nullptr || (alone && profile.multiprocessors > best->multiprocessors)) {
        best = &profile;
      }
    }
    if (best == nullptr) {
      return std::unexpected(Failure{kNotSupported, lib().compute_instance_profile_info.name,
                                     fmt::format("no profile has {} slices", slices)});
    }
    abi::ComputeInstance created = nullptr;
    NDP_TRY(lib().Call(lib().create_compute_instance, handle, best->id, &created));
  }
  return {};
}

Reply<> DlDriver::DestroyGpuInstance(const std::string& pci_bus_id, unsigned id) {
  NDP_TRY(GpuQuery gpu, FindToChange(pci_bus_id));
  abi::GpuInstance handle = nullptr;
  NDP_TRY(lib().Call(lib().gpu_instance_by_id, gpu.device, id, &handle));
  NDP_TRY(const auto parts, ComputeInstances(gpu, handle));
  for (const ComputeInstance& part : parts) {
    NDP_TRY(lib().Call(lib().destroy_compute_instance, part.handle));
  }
  return lib().Call(lib().destroy_gpu_instance, handle);
}

}  // namespace ndp::nvml
