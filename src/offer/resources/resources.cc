#include "resources/resources.h"

#include <algorithm>

namespace ndp::resources {
namespace {

// What an entry of the list takes besides its ID: tags and lengths, "Unhealthy" and its NUMA node.
std::size_t BytesBesidesId(const Device& device) {
  constexpr std::size_t kWithoutNode = 15;
  if (!device.numa_node) return kWithoutNode;
  // Protobuf leaves out a 0, and takes a second byte from 128 on.
  return kWithoutNode + (*device.numa_node == 0 ? 4 : *device.numa_node < 128 ? 6 : 7);
}

}  // namespace

Target Device::target(std::string_view resource) const {
  return {.resource = std::string(resource),
          .gpu = gpu_uuid,
          .gpu_instance = gpu_instance,
          .compute_instance = compute_instance};
}

std::size_t Resource::ids() const {
  std::size_t count = 0;
  for (const Device& device : devices) count += static_cast<std::size_t>(device.ids());
  return count;
}

std::size_t Resource::list_bytes() const {
  std::size_t bytes = 0;
  for (const Device& device : devices) {
    const auto count = static_cast<std::size_t>(device.ids());
    bytes += count * (device.Id(0).size() + BytesBesidesId(device));
    // Replicas from 10 on have one more digit, those from 100 on another one.
    for (std::size_t from = 10; from < count; from *= 10) bytes += count - from;
  }
  return bytes;
}

const Resource* Resources::Find(std::string_view name) const {
  const auto it = std::ranges::find(resources, name, &Resource::name);
  return it == resources.end() ? nullptr : &*it;
}

}  // namespace ndp::resources
