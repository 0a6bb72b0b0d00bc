// The ioctls and classes that allocate and map memory. A struct ends after the last field that the
// stand-in uses.
#pragma once

#include <cstdint>

#include "interface.h"

namespace standin {

struct Extent {
  uint64_t bytes, unused_alignment, unused_offset, last_byte;
};

struct MemoryParameters {
  uint32_t unused_attributes[11];
  uint64_t unused_range[2];
  Extent extent;
};

struct AddressSpaceParameters {
  uint32_t unused_index, unused_flags;
  uint64_t bytes;
};

struct ChannelParameters {
  Handle unused_buffers[2];
  uint64_t ring;
  uint32_t entries, unused_flags;
  Handle unused_subcontext, unused_address_space;
  Handle control_memory[8];  // by subdevice
  uint64_t control_offset[8];
};

struct AllocateMemoryCall {
  Handle client, parent, object;
  Class type;
  uint32_t unused_flags;
  void* unused_address;
  uint64_t last_byte;
  Status status;
  alignas(8) int descriptor;  // for mmap(), or -1
};

struct DuplicateCall {
  Handle client, parent, object, source_client, source;
  uint32_t unused_flags;
  Status status;
};

struct HeapCall {
  Handle client, parent;
  enum : uint32_t { kAllocate = 2 } function;
  uint32_t unused_address_space, unused_heap;
  Status status;
  uint64_t unused_totals[2];
  // The rest is that of kAllocate.
  uint32_t unused_owner;
  Handle object;
  uint32_t unused_type, unused_flags;
  uint32_t : 25, location : 2;
  uint32_t unused_layout[6];
  Extent extent;
};

constexpr uint32_t kInVideoMemory = 0;

struct MapMemoryCall {
  Handle client, device, object;
  uint64_t offset, bytes, address;
  Status status;
  uint32_t unused_flags;
  int descriptor;  // for mmap()
};

// ---- /dev/nvidia-uvm

enum class UvmIoctl : unsigned long {
  kRegisterChannel = 27,
  kUnregisterChannel = 28,
  kMapObject = 33,
  kAllocateSemaphores = 68,
};

struct RegisterChannelCall {
  uint8_t unused_uuid[16];
  int unused_descriptor;
  Handle client, channel;
};

struct UnregisterChannelCall {
  uint8_t unused_uuid[16];
  Handle client, channel;
};

struct AddressRange {
  uint64_t start, bytes;
};

template <int kGpus>
struct MapObjectCall {
  AddressRange range;
  uint64_t offset;
  uint8_t unused_attributes[kGpus][36];
  uint64_t unused_count;
  int unused_descriptor;
  Handle client, object;
};

}  // namespace standin
