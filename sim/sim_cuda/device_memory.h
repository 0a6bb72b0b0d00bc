// The allocations of a process on its device. They take the host's memory only once their bytes are
// used, so a test can allocate all that a large GPU has.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <vector>

namespace ndp::sim {

// What the memory kernel has written into the first `cells` of an allocation.
struct CellPattern {
  std::uint64_t cells = 0, seed = 0, mask = 0;
  bool operator==(const CellPattern&) const = default;
};

struct Allocation {
  std::uint64_t size = 0;
  std::uint64_t place = 0;  // in the device's free memory
  std::vector<std::byte> bytes;
  std::optional<CellPattern> pattern;
};

class DeviceMemory {
 public:
  // Returns its address. Nullopt if the size is 0, or 4 GiB or more.
  std::optional<std::uint64_t> Allocate(std::uint64_t size);
  // False if no allocation begins there.
  bool Free(std::uint64_t address);
  // Null if no allocation begins there.
  Allocation* At(std::uint64_t address);
  // Null if they are not all allocated.
  std::byte* Bytes(std::uint64_t address, std::size_t size);
  std::uint64_t allocated_bytes() const;

 private:
  std::map<std::uint64_t, Allocation> allocations_;  // by address
  std::uint64_t count_ = 0;                          // of all time
};

}  // namespace ndp::sim
