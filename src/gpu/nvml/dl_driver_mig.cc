// Reads the MIG devices of a GPU.
#include <fmt/format.h>

#include "nvml/dl_driver.h"

namespace ndp::nvml {

void DlDriver::ReadMig(abi::Device device, Gpu& gpu) const {
  unsigned current = 0;
  unsigned pending = 0;
  if (auto got = lib().Call(lib().device_mig_mode, device, &current, &pending); !got) {
    if (!got.error().unsupported()) gpu.mig_failure = got.error();
    return;
  }
  gpu.mig_mode = MigMode{.current = current == 1, .pending = pending == 1};
  if (*reads_mig_setups_) gpu.mig_setup = ReadMigSetup(device, current == 1);
  if (current != 1) return;
  if (auto got = lib().Call(lib().device_max_mig, device, &gpu.mig_slots); !got) {
    gpu.mig_failure = got.error();
    return;
  }
  std::vector<std::pair<unsigned, unsigned>> profile_numbers;  // {id, number}
  for (unsigned slot = 0; slot < gpu.mig_slots; ++slot) {
    abi::Device mig = nullptr;
    if (auto got = lib().Call(lib().device_mig_by_index, device, slot, &mig); !got) {
      const int status = got.error().status;
      if (status != kNotFound && status != kInvalidArgument) gpu.mig_failure = got.error();
      continue;
    }
    if (auto read = ReadMigDevice(device, mig, slot, profile_numbers)) {
      gpu.mig_devices.push_back(*std::move(read));
    } else {
      gpu.mig_failure = read.error();
    }
  }
}

Reply<MigDevice> DlDriver::ReadMigDevice(
    abi::Device gpu, abi::Device mig, unsigned slot,
    std::vector<std::pair<unsigned, unsigned>>& profile_numbers) const {
  MigDevice out{.slot = slot};
  NDP_TRY(out.uuid, lib().CallForText(lib().device_uuid, mig));
  NDP_TRY(lib().Call(lib().mig_gpu_instance_id, mig, &out.gpu_instance));
  NDP_TRY(lib().Call(lib().mig_compute_instance_id, mig, &out.compute_instance));
  abi::Attributes a{};
  if (lib().Call(lib().mig_attributes, mig, &a)) {
    out.attributes = MigAttributes{.multiprocessors = a.multiprocessors,
                                   .copy_engines = a.copy_engines,
                                   .decoders = a.decoders,
                                   .encoders = a.encoders,
                                   .jpeg_engines = a.jpeg_engines,
                                   .ofa_engines = a.ofa_engines,
                                   .gpu_instance_slices = a.gpu_instance_slices,
                                   .compute_instance_slices = a.compute_instance_slices,
                                   .memory_mib = a.memory_mib};
  }
  out.gpu_instance_profile = ReadMigProfile(gpu, out, profile_numbers);
  return out;
}

std::optional<MigMemory> DlDriver::MemoryOfMig(const std::string& pci_bus_id, unsigned slot) {
  const auto device = Find(pci_bus_id);
  abi::Device mig = nullptr;
  if (!device || !lib().Call(lib().device_mig_by_index, *device, slot, &mig)) return std::nullopt;
  abi::MemoryV2 memory{.version = abi::kMemoryV2};
  if (!lib().Call(lib().device_memory_v2, mig, &memory)) return std::nullopt;
  const auto mib = [](std::uint64_t bytes) { return static_cast<unsigned>(bytes >> 20U); };
  return MigMemory{.total_mib = mib(memory.total),
                   .reserved_mib = mib(memory.reserved),
                   .used_mib = mib(memory.used),
                   .free_mib = mib(memory.free)};
}

// A GPU instance has the id of its profile, but profiles can only be queried by number.
Reply<unsigned> DlDriver::ReadMigProfile(
    abi::Device gpu, MigDevice& mig,
    std::vector<std::pair<unsigned, unsigned>>& profile_numbers) const {
  abi::GpuInstance instance = nullptr;
  NDP_TRY(lib().Call(lib().gpu_instance_by_id, gpu, mig.gpu_instance, &instance));
  abi::GpuInstanceInfo info{};
  NDP_TRY(lib().Call(lib().gpu_instance_info, instance, &info));
  mig.profile_id = info.profile_id;
  mig.placement = {info.placement_start, info.placement_size};
  if (profile_numbers.empty()) {
    for (unsigned number = 0; number < abi::kGpuInstanceProfiles; ++number) {
      abi::GpuInstanceProfileInfo profile{};
      if (lib().Call(lib().gpu_instance_profile_info, gpu, number, &profile)) {
        profile_numbers.emplace_back(profile.id, number);
      }
    }
  }
  for (const auto& [id, number] : profile_numbers) {
    if (id == info.profile_id) return number;
  }
  return std::unexpected(Failure{kNotFound, lib().gpu_instance_profile_info.name,
                                 fmt::format("no known profile has id {}", info.profile_id)});
}

}  // namespace ndp::nvml
