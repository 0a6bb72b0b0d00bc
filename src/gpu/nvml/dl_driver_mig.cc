// Reads the MIG devices of a GPU. For each lookup of a handle, NVML makes a kernel client for every
// instance of the GPU, which locks all GPUs. So a session looks them up once, and then checks them.
#include <fmt/format.h>

#include <algorithm>

#include "nvml/dl_driver.h"

namespace ndp::nvml {
namespace {

using ProfileNumbers = std::vector<std::pair<unsigned, unsigned>>;  // {id, number}

std::optional<MigAttributes> ReadAttributes(GpuQuery& query, abi::Device mig) {
  abi::Attributes a{};
  if (!query.Try(query.lib.mig_attributes, mig, &a)) return std::nullopt;
  return MigAttributes{.multiprocessors = a.multiprocessors,
                       .copy_engines = a.copy_engines,
                       .decoders = a.decoders,
                       .encoders = a.encoders,
                       .jpeg_engines = a.jpeg_engines,
                       .ofa_engines = a.ofa_engines,
                       .gpu_instance_slices = a.gpu_instance_slices,
                       .compute_instance_slices = a.compute_instance_slices,
                       .memory_mib = a.memory_mib};
}

// A GPU instance has the id of its profile, but profiles can only be queried by number. Also sets
// the id of the profile and the placement.
Reply<unsigned> ReadMigProfile(GpuQuery& query, MigDevice& mig, ProfileNumbers& numbers) {
  const Library& lib = query.lib;
  abi::GpuInstance instance = nullptr;
  NDP_TRY(query.Call(lib.gpu_instance_by_id, query.device, mig.gpu_instance, &instance));
  abi::GpuInstanceInfo info{};
  NDP_TRY(query.Call(lib.gpu_instance_info, instance, &info));
  mig.profile_id = info.profile_id;
  mig.placement = {info.placement_start, info.placement_size};
  if (numbers.empty()) {
    for (unsigned number = 0; number < abi::kGpuInstanceProfiles; ++number) {
      abi::GpuInstanceProfileInfo profile{};
      if (query.Try(lib.gpu_instance_profile_info, query.device, number, &profile)) {
        numbers.emplace_back(profile.id, number);
      }
    }
  }
  for (const auto& [id, number] : numbers) {
    if (id == info.profile_id) return number;
  }
  return std::unexpected(Failure{kNotFound, lib.gpu_instance_profile_info.name,
                                 fmt::format("no known profile has id {}", info.profile_id)});
}

Reply<MigDevice> ReadMigDevice(GpuQuery& query, abi::Device mig, unsigned slot,
                               ProfileNumbers& numbers) {
  const Library& lib = query.lib;
  MigDevice out{.slot = slot};
  NDP_TRY(out.uuid, query.CallForText(lib.device_uuid, mig));
  NDP_TRY(query.Call(lib.mig_gpu_instance_id, mig, &out.gpu_instance));
  NDP_TRY(query.Call(lib.mig_compute_instance_id, mig, &out.compute_instance));
  out.attributes = ReadAttributes(query, mig);
  out.gpu_instance_profile = ReadMigProfile(query, out, numbers);
  return out;
}

MigDevices LookUpDevices(GpuQuery& query) {
  const Library& lib = query.lib;
  MigDevices found;
  if (auto got = query.Call(lib.device_max_mig, query.device, &found.slots); !got) {
    found.failure = got.error();
    return found;
  }
  ProfileNumbers numbers;
  for (unsigned slot = 0; slot < found.slots; ++slot) {
    abi::Device mig = nullptr;
    if (auto got = query.Call(lib.device_mig_by_index, query.device, slot, &mig); !got) {
      const int status = got.error().status;
      if (status != kNotFound && status != kInvalidArgument) found.failure = got.error();
      continue;
    }
    if (auto read = ReadMigDevice(query, mig, slot, numbers)) {
      found.devices.push_back(*std::move(read));
      found.handles[slot] = mig;
    } else {
      found.failure = read.error();
    }
  }
  return found;
}

// Otherwise the next scan looks them up again. That costs little on a GPU without instances.
bool IsWorthKeeping(const MigDevices& found) {
  return !found.failure && !found.devices.empty() &&
         std::ranges::all_of(found.devices, [](const MigDevice& mig) {
           return mig.attributes && mig.gpu_instance_profile;
         });
}

// If another program has replaced an instance, its handle stands for the new one without an error.
bool AreUnchanged(GpuQuery& query, const MigDevices& kept) {
  return std::ranges::all_of(kept.devices, [&](const MigDevice& mig) {
    const abi::Device handle = kept.handles.at(mig.slot);
    return ReadAttributes(query, handle) == mig.attributes &&
           query.CallForText(query.lib.device_uuid, handle) == mig.uuid;
  });
}

// A container can lose its right to MIG. A layout must know that before it changes any GPU.
bool MayStillRead(GpuQuery& query, const MigSetup& kept) {
  if (kept.profiles.empty()) return true;
  unsigned count = 0;
  const Reply<> got =
      query.Try(query.lib.gpu_instance_placements, query.device, kept.profiles.front().id,
                static_cast<abi::Placement*>(nullptr), &count);
  return got || !got.error().no_permission();
}

}  // namespace

void DlDriver::ReadMig(GpuQuery& query, KeptGpu& kept, Gpu& gpu) const {
  unsigned current = 0;
  unsigned pending = 0;
  if (auto got = query.Try(lib().device_mig_mode, query.device, &current, &pending); !got) {
    if (!got.error().unsupported()) gpu.mig_failure = got.error();
    return;
  }
  const bool enabled = current == 1;
  gpu.mig_mode = MigMode{.current = enabled, .pending = pending == 1};
  if (enabled != kept.mig_enabled) kept = {.model = std::move(kept.model), .mig_enabled = enabled};
  if (enabled && IsWorthKeeping(kept.mig)) {
    gpu.mig_outdated = !AreUnchanged(query, kept.mig);
  } else if (enabled && (!looks_up_mig_once_ || kept.mig.slots == 0)) {
    kept.mig = LookUpDevices(query);
    kept.mig_setup.reset();
  }
  if (*reads_mig_setups_) {
    if (kept.mig_setup && !enabled && !MayStillRead(query, *kept.mig_setup)) kept.mig_setup.reset();
    gpu.mig_setup = kept.mig_setup ? *kept.mig_setup : ReadMigSetup(query, enabled);
    if (*gpu.mig_setup) kept.mig_setup = **gpu.mig_setup;
  }
  gpu.mig_slots = kept.mig.slots;
  gpu.mig_devices = kept.mig.devices;
  gpu.mig_failure = kept.mig.failure;
}

std::optional<MigMemory> DlDriver::MemoryOfMig(const std::string& pci_bus_id, unsigned slot) {
  auto query = Find(pci_bus_id);
  if (!query) return std::nullopt;
  const std::map<unsigned, abi::Device> handles = Kept(query->device).mig.handles;
  abi::MemoryV2 memory{.version = abi::kMemoryV2};
  if (!handles.contains(slot) || !query->Try(lib().device_memory_v2, handles.at(slot), &memory)) {
    return std::nullopt;
  }
  const auto mib = [](std::uint64_t bytes) { return static_cast<unsigned>(bytes >> 20U); };
  return MigMemory{.total_mib = mib(memory.total),
                   .reserved_mib = mib(memory.reserved),
                   .used_mib = mib(memory.used),
                   .free_mib = mib(memory.free)};
}

}  // namespace ndp::nvml
