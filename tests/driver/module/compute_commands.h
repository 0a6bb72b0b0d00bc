// The parameters of the commands that libcuda needs beyond those of NVML.
//
// A GPU has clusters (GPCs). A cluster has pairs (TPCs) of multiprocessors (SMs).
#pragma once

#include <cstdint>

#include "commands.h"
#include "interface.h"

namespace standin {

constexpr uint32_t kWholeGpu = 0xffffffff;

struct ActiveDevices {
  uint32_t count;
  struct {
    uint32_t gpu_id, instance, compute;
  } devices[256];
};

struct ShortName {
  char text[64];
};

template <typename Item>
struct List {
  uint32_t count;
  Item items[32];
};

enum class Engine : uint32_t { kGraphics = 1, kCopier0 = 9, kCopier1 = 10, kCopier2 = 11 };

// "Max" is what the chip's design has, including the units that are disabled in a product.
enum class GraphicsProperty : uint32_t {
  kClusters = 0x07,
  kStackFactor = 0x08,
  kPairs = 0x09,
  kRegisterBanks = 0x0a,
  kRegistersPerBank = 0x0b,
  kProcessorVersion = 0x0c,
  kWarpsPerProcessor = 0x0d,
  kThreadsPerWarp = 0x0e,
  kVideoRequestBytes = 0x11,
  kSystemRequestBytes = 0x12,
  kPartsPerProcessor = 0x13,
  kMaxClusters = 0x14,
  kMaxMemoryPartitions = 0x15,
  kMaxPairsPerCluster = 0x17,
  kHasTimeSlices = 0x1a,
  kMaxMemoryControllers = 0x1b,
  kMaxGroupsPerCluster = 0x1c,
  kCores = 0x1d,
  kMaxPairsPerGroup = 0x1e,
  kProcessorsPerPair = 0x20,
  kTensorCores = 0x23,
  kMaxGraphicsEngines = 0x24,
  kMaxCaches = 0x25,
  kMaxCacheSlices = 0x26,
  kFamilyPairsPerCluster = 0x2a,
  kSubcontexts = 0x2c,
  kLegacySubcontexts = 0x2d,
  kSubcontextsPerEngine = 0x2e,
};

struct GraphicsProperties {
  uint32_t count;
  Property<GraphicsProperty>* entries;
};

enum class BusProperty : uint32_t {
  kType = 0,
  kLinkAbilities = 3,
  kLinkStatus = 7,
  kCoherentDmaFlags = 0x0b,
  kNumber = 0x0f,
  kGenerations = 0x2d,
};
constexpr uint32_t kPciExpress = 3;

struct BusProperties {
  uint32_t count;
  Property<BusProperty> entries[52];
};

struct BusPropertiesByPointer {
  uint32_t count;
  Property<BusProperty>* entries;
};

struct ProcessorOrder {
  struct {
    uint16_t cluster, pair, half, global_pair, virtual_cluster, movable_pair;
  } places[512];
  uint16_t processors, pairs;
};

struct ClusterMask {
  uint64_t unused_route[2];
  uint32_t mask;
};

struct PairMask {
  uint64_t unused_route[2];
  uint32_t cluster, mask;
};

struct CopierAbilities {
  enum : uint16_t {
    kOfGraphics = 0x01,
    kShared = 0x02,
    kFastSystemMemory = 0x0c,
    kSystemMemory = 0x20,
    kPeers = 0x40,
    kBlockLayouts = 0x380,
  };
  uint16_t copiers[DRIVER_BRANCH >= 550 ? 64 : 32];
  uint32_t present;
};

struct ComputePolicies {
  uint32_t count;
};

struct ChannelNumbers {
  uint32_t count;
  Handle* unused_channels;
  uint32_t* numbers;
};

struct EngineClass {
  Handle object;
  Class type_and_engine, type;
};

}  // namespace standin
