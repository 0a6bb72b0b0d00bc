// The parameters of the commands for MIG.
#pragma once

#include <cstdint>

namespace standin {

enum class MigMode : uint32_t { kOn = 1, kOff = 2, kOnAfterReset = 3, kOffAfterReset = 4 };

// Bits beside the number of a GPU instance's profile.
constexpr uint32_t kWithMediaEngines = 1U << 30;
constexpr uint32_t kAtGivenPlace = 1U << 31;
// The ID by which a monitor subscribes to the whole GPU.
constexpr uint32_t kWholeGpuId = 0xfffffffe;

struct Span {
  uint64_t first, last;
};

struct MediaEngines {
  uint32_t copiers, encoders, decoders, jpeg, optical_flow;
};

// Of both kinds of instance.
struct Capacity {
  uint32_t profile, free;
  Span free_spans[8];
  uint32_t free_span_count, total;
  Span spans[8];
  uint32_t span_count;
  bool only_totals;  // of GPU instances
};

struct GpuProfiles {
  uint32_t count;
  struct Entry {
    uint32_t profile, engines, graphics_engines, clusters, virtual_clusters, graphics_clusters;
    uint32_t contexts, processors;
    MediaEngines media;
    uint64_t bytes;
  } entries[20];
};

struct GpuInstances {
  struct Entry {
    uint32_t id, profile, engines, contexts, processors;
    MediaEngines media;
    uint32_t clusters, virtual_clusters, graphics_clusters;
    uint32_t unused_by_engine[4][8];
    uint64_t bytes;
    Span place;
    bool valid;
    uint64_t unused_masks[DRIVER_BRANCH >= 550 ? 2 : 1];
  } entries[8];
  uint32_t count;
  bool all;  // or only the one that the client has subscribed to
};

struct GpuInstanceIds {
  uint32_t ids[9], count;
};

struct GpuInstanceChanges {
  uint32_t count;
  struct Entry {
    uint32_t id;
#if DRIVER_BRANCH >= 550
    uint8_t unused_uuid[16];
#endif
    uint32_t profile;
    bool create;
    Span place;
  } entries[8];
};

struct ComputeProfiles {
  uint32_t count;
  struct Entry {
    uint8_t profile;
    uint32_t graphics_clusters, clusters, contexts, processors;
  } entries[6];
};

struct ComputeInstanceInfo {
  uint32_t clusters, graphics_clusters, contexts;
  MediaEngines media;
  uint32_t shared_engines, first_context, processors, start, profile;
};

constexpr uint32_t kAllEnginesShared = 0x1f;
constexpr uint32_t kAtGivenStart = 2;

struct NewComputeInstances {
  bool only_ask;
  uint32_t flags, count;
  ComputeInstanceInfo wanted[8];
  uint32_t ids[8];
};

struct ComputeInstanceIds {
  uint32_t count, ids[8];
};

struct ComputeInstances {
  ComputeInstanceIds list;
  ComputeInstanceInfo infos[8];
};

using UuidText = char[41];

struct ComputeInstanceUuids {
  ComputeInstanceIds list;
  UuidText uuids[8];
};

struct ComputeInstanceUuid {
  uint8_t binary[16];
  UuidText text;
};

}  // namespace standin
