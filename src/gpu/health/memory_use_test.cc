#include "health/memory_use.h"

#include <gtest/gtest.h>

#include <vector>

#include "nvml/abi.h"

namespace ndp::health {
namespace {

inventory::Gpu DividedGpu(unsigned all_slices, const std::vector<unsigned>& instances) {
  inventory::Gpu gpu;
  gpu.mig_mode = nvml::MigMode{.current = true, .pending = true};
  gpu.mig_slots = all_slices;
  for (const unsigned slices : instances) {
    inventory::MigDevice& mig = gpu.mig.emplace_back();
    mig.gpu_instance = static_cast<unsigned>(gpu.mig.size());
    mig.attributes = nvml::MigAttributes{.gpu_instance_slices = slices};
  }
  return gpu;
}

MemoryUser UserOf(const inventory::Gpu& gpu, unsigned mib, bool has_display = false) {
  return UserOfMemory(MemoryFactsOf(gpu, inventory::Platform::kNvml), mib, has_display);
}

TEST(MemoryUseTest, IdleMemoryGrowsWithTheSlicesInUse) {
  EXPECT_EQ(UserOf(DividedGpu(7, {3, 2, 1, 1}), 249), MemoryUser::kNobody);
  EXPECT_EQ(UserOf(DividedGpu(7, {7}), 249), MemoryUser::kNobody);
  EXPECT_EQ(UserOf(DividedGpu(4, {1, 1, 1, 1}), 256), MemoryUser::kNobody);
  EXPECT_EQ(UserOf(DividedGpu(7, {1}), 249), MemoryUser::kProcess);
  EXPECT_EQ(UserOf(DividedGpu(7, {3, 2, 1, 1}), 400), MemoryUser::kProcess);
}

TEST(MemoryUseTest, APcCardMayDriveADesktopWithoutAnActiveDisplay) {
  inventory::Gpu gpu;
  EXPECT_EQ(UserOf(gpu, 22), MemoryUser::kNobody);
  EXPECT_EQ(UserOf(gpu, 1128), MemoryUser::kProcess);
  EXPECT_EQ(UserOf(gpu, 3534, /*has_display=*/true), MemoryUser::kDesktop);
  gpu.brand = nvml::abi::kBrandGeForce;
  EXPECT_EQ(UserOf(gpu, 1128), MemoryUser::kDesktop);
  EXPECT_EQ(UserOf(gpu, 2520), MemoryUser::kProcess);
}

TEST(MemoryUseTest, SharedMemorySaysNothing) {
  inventory::Gpu gpu;
  EXPECT_EQ(UserOfMemory(MemoryFactsOf(gpu, inventory::Platform::kWsl), 9000, false),
            MemoryUser::kUnknown);
  gpu.name = "NVIDIA GH200 480GB";
  EXPECT_EQ(UserOf(gpu, 9000), MemoryUser::kUnknown);
}

}  // namespace
}  // namespace ndp::health
