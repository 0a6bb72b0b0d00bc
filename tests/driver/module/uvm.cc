#include "uvm.h"

#include <map>
#include <mutex>

#include "channels.h"
#include "memory.h"
#include "state.h"

namespace standin {
namespace {

struct Mappings {
  struct Entry {
    uint64_t start;
    char* memory;
  };
  std::mutex mutex;
  std::map<uint64_t, Entry> by_end;
};

// Never destroyed, because the thread of the channels runs while its process exits.
Mappings& TheMappings() {
  static Mappings* const mappings = new Mappings;
  return *mappings;
}

// Without `memory`, the range has the caller's own pages at the same address.
void MapRange(const AddressRange& range, char* memory) {
  const uint64_t end = range.start + range.bytes;
  if (memory == nullptr) memory = reinterpret_cast<char*>(range.start);
  Mappings& all = TheMappings();
  const std::lock_guard lock(all.mutex);
  std::erase_if(all.by_end,
                [&](const auto& old) { return old.first > range.start && old.second.start < end; });
  all.by_end[end] = {range.start, memory};
}

template <int kGpus>
void MapObject(const MapObjectCall<kGpus>& call) {
  char* const memory = MemoryOf(call.client, call.object);
  MapRange(call.range, memory != nullptr ? memory + call.offset : nullptr);
}

template <typename Call>
Channel* ChannelOf(void* argument) {
  const Call& call = *static_cast<Call*>(argument);
  return reinterpret_cast<Channel*>(MemoryOf(call.client, call.channel));
}

}  // namespace

void AnswerUvm(UvmIoctl number, void* argument) {
  Trace("ioctl %lu of nvidia-uvm\n", static_cast<unsigned long>(number));
  switch (number) {
    case UvmIoctl::kRegisterChannel:
      return StartChannel(ChannelOf<RegisterChannelCall>(argument));
    case UvmIoctl::kUnregisterChannel:
      return StopChannel(ChannelOf<UnregisterChannelCall>(argument));
    case UvmIoctl::kMapObject: {
      // Driver 550 has the longer form. The ioctl has no size, and an image can bring a libcuda of
      // another branch, so the position of the client tells them apart.
      const auto& shorter = *static_cast<MapObjectCall<32>*>(argument);
      if (shorter.client != 0) return MapObject(shorter);
      return MapObject(*static_cast<MapObjectCall<256>*>(argument));
    }
    case UvmIoctl::kAllocateSemaphores:
      return MapRange(*static_cast<AddressRange*>(argument), nullptr);
  }
}

char* MemoryAt(uint64_t gpu_address) {
  Mappings& all = TheMappings();
  const std::lock_guard lock(all.mutex);
  const auto found = all.by_end.upper_bound(gpu_address);
  if (found == all.by_end.end() || found->second.start > gpu_address) return nullptr;
  return found->second.memory + (gpu_address - found->second.start);
}

}  // namespace standin
