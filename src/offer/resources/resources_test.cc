#include "resources/resources.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace ndp::resources {
namespace {

// The length of a list entry as protobuf writes it; `node` is its NUMA node.
std::size_t EntryBytes(const std::string& id, std::optional<int> node) {
  const std::string topology =
      node == 0 ? std::string("\x1a\x02\x0a\0", 4) : std::string("\x1a\x04\x0a\x02\x08\x01");
  const std::string body = "\x0a_" + id + "\x12_" + "Unhealthy" + (node ? topology : "");
  EXPECT_LT(body.size(), 0x80U);
  return std::string("\x0a_").size() + body.size();
}

TEST(ResourcesTest, ListBytesIsTheRealSize) {
  for (const int replicas : {0, 2, 10, 11, 100, 1234, 7000}) {
    Resource resource;
    std::size_t real = 0;
    for (int gpu = 0; gpu < 3; ++gpu) {
      const Device device = {.uuid = std::string(40, 'u'),
                             .numa_node = gpu < 2 ? std::optional(gpu) : std::nullopt,
                             .replicas = replicas};
      for (int n = 0; n < device.ids(); ++n) real += EntryBytes(device.Id(n), device.numa_node);
      resource.devices.push_back(device);
    }
    EXPECT_EQ(resource.list_bytes(), real) << replicas;
  }
}

TEST(ResourcesTest, TargetNamesTheGpuAndTheInstancesOfAMigDevice) {
  const Device device = {
      .uuid = "MIG-1", .gpu_uuid = "GPU-1", .gpu_instance = 7, .compute_instance = 0};
  const Target expected = {
      .resource = "nvidia.com/gpu", .gpu = "GPU-1", .gpu_instance = 7, .compute_instance = 0};
  EXPECT_EQ(device.target("nvidia.com/gpu"), expected);
}

}  // namespace
}  // namespace ndp::resources
