#include "sim_cuda/device_memory.h"

namespace ndp::sim {
namespace {

// Addresses of the device are not those of the host: each allocation has a range of its own.
constexpr std::uint64_t kRangeBytes = std::uint64_t{1} << 32U;

}  // namespace

std::optional<std::uint64_t> DeviceMemory::Allocate(std::uint64_t size) {
  if (size == 0 || size >= kRangeBytes) return std::nullopt;
  const Allocation* last = allocations_.empty() ? nullptr : &allocations_.rbegin()->second;
  const std::uint64_t address = ++count_ * kRangeBytes;
  allocations_[address] = {.size = size, .place = last == nullptr ? 0 : last->place + last->size};
  return address;
}

bool DeviceMemory::Free(std::uint64_t address) { return allocations_.erase(address) > 0; }

Allocation* DeviceMemory::At(std::uint64_t address) {
  const auto found = allocations_.find(address);
  return found == allocations_.end() ? nullptr : &found->second;
}

std::byte* DeviceMemory::Bytes(std::uint64_t address, std::size_t size) {
  const std::uint64_t offset = address % kRangeBytes;
  Allocation* allocation = At(address - offset);
  if (allocation == nullptr || offset + size > allocation->size) return nullptr;
  allocation->bytes.resize(allocation->size);
  return allocation->bytes.data() + offset;
}

std::uint64_t DeviceMemory::allocated_bytes() const {
  std::uint64_t sum = 0;
  for (const auto& [address, allocation] : allocations_) sum += allocation.size;
  return sum;
}

}  // namespace ndp::sim
