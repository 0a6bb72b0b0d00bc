// The MIG profiles of an H100 80GB, with the sizes that `nvidia-smi mig -lgip` shows on real ones.
#pragma once

#include <cstdint>

#include "mig_commands.h"

namespace standin {

constexpr uint32_t kMemorySlices = 8;
constexpr uint32_t kComputeSlices = 7;
constexpr uint32_t kContextsPerSlice = 9;

struct GpuProfile {
  uint32_t number, slices;
  uint32_t width;   // in memory slices
  uint32_t starts;  // a bit for each memory slice at which it may begin
  uint32_t processors, copiers, decoders, optical_flow, mib;

  MediaEngines Media() const { return {copiers, 0, decoders, decoders, optical_flow}; }
  uint64_t Bytes() const { return uint64_t{mib} << 20; }
};

// GpuInstance::profile is an index of this. kernel.py has their names.
constexpr GpuProfile kGpuProfiles[] = {
    {23, 1, 1, 0x7f, 16, 1, 1, 0, 9984},                      // 1g.10gb
    {23 | kWithMediaEngines, 1, 1, 0x7f, 16, 1, 1, 1, 9984},  // 1g.10gb+me
    {18, 1, 2, 0x55, 26, 1, 1, 0, 20096},                     // 1g.20gb
    {14, 2, 2, 0x15, 32, 2, 2, 0, 20096},                     // 2g.20gb
    {9, 3, 4, 0x11, 60, 3, 3, 0, 40448},                      // 3g.40gb
    {5, 4, 4, 0x01, 64, 4, 4, 0, 40448},                      // 4g.40gb
    {0, 7, 8, 0x01, 132, 8, 7, 1, 81152},                     // 7g.80gb
};

struct ComputeProfile {
  uint32_t slices;
  uint32_t width;  // it takes this many slots, and begins at a multiple of that
  uint32_t processors;
};

// The index is the profile's number, in the kernel and in ComputeInstance.
constexpr ComputeProfile kComputeProfiles[] = {{7, 8, 132}, {4, 4, 64}, {3, 4, 60},
                                               {2, 2, 32},  {1, 2, 26}, {1, 1, 16}};
constexpr uint32_t kComputeProfileCount = sizeof(kComputeProfiles) / sizeof(ComputeProfile);

// Null if the GPU lacks it.
inline const GpuProfile* GpuProfileWith(uint32_t number) {
  for (const GpuProfile& profile : kGpuProfiles) {
    if (profile.number == (number & ~kAtGivenPlace)) return &profile;
  }
  return nullptr;
}

// The IDs of GPU instances form a tree over the memory: 0 is all of it, 1 and 2 are its halves, 3
// to 6 its quarters and 7 to 14 its eighths.
constexpr uint32_t IdAt(uint32_t width, uint32_t start) {
  return kMemorySlices / width - 1 + start / width;
}
constexpr uint32_t StartOf(uint32_t width, uint32_t id) { return (id - IdAt(width, 0)) * width; }

}  // namespace standin
