// How a GPU can be divided, and how it is divided now. Plain data.
#pragma once

#include <cstdint>
#include <vector>

namespace ndp::nvml {

// A range of memory slices.
struct MigPlacement {
  unsigned start = 0, size = 0;
  bool operator==(const MigPlacement&) const = default;
};

struct GpuInstanceProfile {
  unsigned number = 0;  // the same on all GPUs, see inventory/mig_profile.cc
  unsigned id = 0;
  unsigned max_instances = 0;
  unsigned slices = 0, decoders = 0, ofa_engines = 0;
  std::uint64_t memory_mib = 0;
  std::vector<MigPlacement> placements;
  bool operator==(const GpuInstanceProfile&) const = default;
};

struct GpuInstance {
  unsigned id = 0;  // the driver chooses it
  unsigned profile_id = 0;
  MigPlacement placement;
  // Of each compute instance, descending. Empty if a change was interrupted.
  std::vector<unsigned> compute_slices;
  bool operator==(const GpuInstance&) const = default;
};

struct MigSetup {
  // Older drivers, such as 535, list none while MIG mode is off.
  std::vector<GpuInstanceProfile> profiles;
  std::vector<GpuInstance> instances;  // by placement
  bool operator==(const MigSetup&) const = default;
};

}  // namespace ndp::nvml
