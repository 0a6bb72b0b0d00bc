// What MIG can do on each kind of GPU.
//
// Source: NVIDIA's MIG user guide ("Supported MIG Profiles") and the listings of
// `nvidia-smi mig -lgip` in it and in public bug reports.
#pragma once

#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "sim_state/state.h"

namespace ndp::sim {

struct MigModel {
  std::string_view name;
  unsigned max_devices = 0;
  unsigned memory_slices = 0;
  std::span<const MigProfile> profiles;

  // The memory slices beside one compute slice.
  unsigned unit() const { return memory_slices / max_devices; }
};

std::span<const MigModel> MigModels();

// The GPU has MIG.
inline MigModel ModelOf(const Gpu& gpu) {
  const MigTable& table = gpu.mig_table;
  return {"", table.max_devices, table.memory_slices, {table.profiles, table.count}};
}
inline const MigProfile& ProfileOf(const Gpu& gpu, const MigDevice& device) {
  return gpu.mig_table.profiles[device.profile];
}

// "1g.10gb"; "1c.2g.20gb" if the device is only a part of its GPU instance.
std::string MigName(const Gpu& gpu, const MigDevice& device);

inline constexpr unsigned kAmpere = 7, kHopper = 9;  // Gpu::architecture

// Compute slices by the number of a compute instance's profile, which is also its id.
inline constexpr unsigned kComputeSlices[] = {1, 2, 3, 4, 7, 8, 6};

inline bool ListsMigProfiles(const Gpu& gpu) {
  return gpu.has_mig() && (gpu.mig_mode || gpu.hides_mig_profiles == 0);
}

// The memory slices at which a GPU instance may begin.
std::vector<unsigned> PossibleStarts(const MigModel& model, const MigProfile& profile);
unsigned InstanceId(const MigModel& model, const MigProfile& profile, unsigned memory_start);

// As drivers number them: 15 GPU instances with 8 compute instances each.
inline unsigned InstanceMinor(unsigned slot, unsigned gpu_instance) {
  return 3 + 135 * slot + 9 * gpu_instance;
}

// A UUID that follows from a name, so that a profile has the same ones in every run.
std::string UuidOf(std::string_view name);

}  // namespace ndp::sim
