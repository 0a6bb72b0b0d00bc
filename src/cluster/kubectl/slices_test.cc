#include "kubectl/slices.h"

#include <gtest/gtest.h>

#include "doc/yaml.h"

namespace ndp::kubectl {
namespace {

constexpr std::int64_t kMi = 1 << 20, kGi = 1 << 30;

doc::Value Yaml(const std::string& text) { return *doc::ParseYaml(text); }

TEST(Slices, QuantitiesInAllFormsOfKubernetes) {
  const std::pair<const char*, std::int64_t> valid[] = {{"0", 0},
                                                        {"10Gi", 10 * kGi},
                                                        {"1.5Gi", 1536 * kMi},
                                                        {".5Ki", 512},
                                                        {"+2.k", 2000},
                                                        {"1G", 1'000'000'000},
                                                        {"12e8", 1'200'000'000},
                                                        {"1E+3", 1000},
                                                        {"15e-1", 2},
                                                        {"100m", 1},
                                                        {"1288490188800m", 1288490189},
                                                        {"8Ei", kGi * kMi},
                                                        {"1E", kGi * kMi},
                                                        {"1e999999", kGi * kMi},
                                                        {"99999999999999999999999", kGi * kMi}};
  for (const auto& [text, bytes] : valid) EXPECT_EQ(BytesOf(text), bytes) << text;
  EXPECT_EQ(BytesOf(""), std::nullopt);
  EXPECT_EQ(BytesOf("-1Gi"), std::nullopt);
  EXPECT_EQ(QuantityText(10 * kGi), "10Gi");
  EXPECT_EQ(QuantityText(81559 * kMi), "81559Mi");
  EXPECT_EQ(QuantityText(0), "0");
}

TEST(Slices, MemoryIsCountedAsTheSchedulerDoes) {
  SliceDevice gpu = DeviceOf(
      "gpu-0", Yaml("{allowMultipleAllocations: true, capacity: {memory: {value: 80Gi, "
                    "requestPolicy: {default: 80Gi, validRange: {min: 1Mi, step: 1Mi}}}}}"));
  EXPECT_EQ(gpu.MemoryFor(1'000'000'000), 954 * kMi);
  EXPECT_EQ(gpu.MemoryFor(0), kMi);
  EXPECT_EQ(gpu.MemoryFor(std::nullopt), 80 * kGi);
  const doc::Value share = Yaml("consumedCapacity: {memory: 30Gi}");
  gpu.AddClaim(share);
  EXPECT_EQ(gpu.free_memory(), 50 * kGi);
  gpu.AddClaim(Yaml("device: gpu-0"));
  EXPECT_EQ(gpu.free_memory(), 0);

  SliceDevice whole = DeviceOf("gpu-1", Yaml("capacity: {memory: {value: 80Gi}}"));
  EXPECT_EQ(whole.MemoryFor(kGi), 80 * kGi);
  EXPECT_GT(whole.MemoryFor(81 * kGi), whole.memory);
  whole.AddClaim(share);
  EXPECT_EQ(whole.free_memory(), 0);
}

TEST(Slices, ADeviceWithAnotherTaintIsNotJustHeld) {
  const auto is_held = [](const std::string& taints) {
    return DeviceOf("gpu-0", Yaml("taints: [" + taints + "]")).held;
  };
  const std::string held = "{effect: NoSchedule, value: HeldByPod}",
                    xid = "{effect: NoSchedule, value: '79'}";
  EXPECT_TRUE(is_held(held + ", {effect: None}"));
  EXPECT_FALSE(is_held(held + ", " + xid));
  EXPECT_FALSE(is_held(xid + ", " + held));
  EXPECT_FALSE(is_held(""));
}

}  // namespace
}  // namespace ndp::kubectl
