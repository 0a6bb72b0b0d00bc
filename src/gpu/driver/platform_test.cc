#include "driver/platform.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_driver.h"
#include "testing/fake_node.h"
#include "testing/result_matchers.h"

namespace ndp::driver {
namespace {
using config::DiscoveryStrategy;
using testing::HasSubstr;

TEST(DetectPlatformTest, FollowsTheOrderOfEvidence) {
  EXPECT_EQ(DetectPlatform({.dxcore = true, .tegra_files = true, .nvml = true, .gpu_names = {}}),
            inventory::Platform::kWsl);
  EXPECT_EQ(DetectPlatform({.dxcore = false, .tegra_files = true, .nvml = false, .gpu_names = {}}),
            inventory::Platform::kTegra);
  EXPECT_EQ(DetectPlatform(
                {.dxcore = false, .tegra_files = true, .nvml = true, .gpu_names = {"NVIDIA H100"}}),
            inventory::Platform::kNvml);
  EXPECT_EQ(
      DetectPlatform(
          {.dxcore = false, .tegra_files = false, .nvml = true, .gpu_names = {"NVIDIA Thor"}}),
      inventory::Platform::kTegra);
  EXPECT_EQ(DetectPlatform({}), inventory::Platform::kUnknown);
}

TEST(DetectPlatformTest, AStrategyOverrulesWhatTheSystemLooksLike) {
  const PlatformEvidence thor{
      .dxcore = false, .tegra_files = true, .nvml = true, .gpu_names = {"NVIDIA Thor"}};
  EXPECT_EQ(DetectPlatform(thor, DiscoveryStrategy::kNvml), inventory::Platform::kNvml);
  EXPECT_EQ(DetectPlatform(thor, DiscoveryStrategy::kAuto), inventory::Platform::kTegra);
  const PlatformEvidence server{
      .dxcore = false, .tegra_files = false, .nvml = true, .gpu_names = {"NVIDIA H100"}};
  EXPECT_EQ(DetectPlatform(server, DiscoveryStrategy::kTegra), inventory::Platform::kTegra);
}

class PlatformLoaderTest : public testing::Test {
 protected:
  PlatformLoaderTest() { machine_.SetInitError(Error(Code::kNotFound, "no libnvidia-ml.so.1")); }
  PlatformLoader Loader(DiscoveryStrategy strategy = DiscoveryStrategy::kAuto) {
    return {
        machine_,
        {.driver_root = files_.fs().root(), .host_root = files_.fs().root(), .strategy = strategy}};
  }

  FakeNode files_;
  FakeMachine machine_;
};

TEST_F(PlatformLoaderTest, ATegraWithoutNvmlHasASessionWithoutGpus) {
  files_.File("/sys/devices/soc0/family", "Tegra\n");
  PlatformLoader loader = Loader();
  auto driver = loader.Open();
  ASSERT_THAT(driver, IsOk());
  EXPECT_EQ((*driver)->DeviceCount().value_or(7), 0U);
  EXPECT_EQ(loader.PlatformOf({}), inventory::Platform::kTegra);
}

TEST_F(PlatformLoaderTest, AWslSystemWithoutNvmlToo) {
  files_.File("/usr/lib/wsl/lib/libdxcore.so");
  PlatformLoader loader = Loader();
  ASSERT_THAT(loader.Open(), IsOk());
  EXPECT_EQ(loader.PlatformOf({}), inventory::Platform::kWsl);
}

TEST_F(PlatformLoaderTest, OnWslALibraryThatHasNeverStartedCountsAsAbsent) {
  files_.File("/usr/lib/wsl/lib/libdxcore.so");
  for (const Code code : {Code::kUnavailable, Code::kPermissionDenied}) {
    machine_.SetInitError(Error(code, "it does not start"));
    PlatformLoader loader = Loader();
    ASSERT_THAT(loader.Open(), IsOk());
    ASSERT_THAT(loader.Open(), IsOk());
    EXPECT_EQ(loader.PlatformOf({}), inventory::Platform::kWsl);
    PlatformLoader asked_for = Loader(DiscoveryStrategy::kNvml);
    EXPECT_THAT(asked_for.Open(), IsError(code));
  }
}

TEST_F(PlatformLoaderTest, OnWslALibraryThatHasWorkedIsTriedAgain) {
  files_.File("/usr/lib/wsl/lib/libdxcore.so");
  machine_.SetInitError(std::nullopt);
  PlatformLoader loader = Loader();
  ASSERT_THAT(loader.Open(), IsOk());
  machine_.SetInitError(Error(Code::kUnavailable, "driver not loaded"));
  EXPECT_THAT(loader.Open(), IsError(Code::kUnavailable));
  EXPECT_THAT(loader.Open(), IsError(Code::kUnavailable));
}

TEST_F(PlatformLoaderTest, AnyOtherSystemNeedsNvml) {
  PlatformLoader loader = Loader();
  EXPECT_THAT(loader.Open(), IsErrorThat(Code::kNotFound, HasSubstr("libnvidia-ml")));
}

TEST_F(PlatformLoaderTest, AskedForNvmlATegraNeedsItToo) {
  files_.File("/etc/nv_tegra_release");
  PlatformLoader loader = Loader(DiscoveryStrategy::kNvml);
  EXPECT_THAT(loader.Open(), IsError(Code::kNotFound));
}

// The kernel module may not be loaded yet.
TEST_F(PlatformLoaderTest, ALibraryThatDoesNotStartIsTriedAgain) {
  files_.File("/etc/nv_tegra_release");
  machine_.SetInitError(Error(Code::kUnavailable, "driver not loaded"));
  PlatformLoader loader = Loader();
  EXPECT_THAT(loader.Open(), IsError(Code::kUnavailable));
  PlatformLoader asked_for = Loader(DiscoveryStrategy::kTegra);
  EXPECT_THAT(asked_for.Open(), IsOk());
}

TEST_F(PlatformLoaderTest, AnIntegratedGpuIsRecognisedByItsName) {
  machine_.SetInitError(std::nullopt);
  machine_.AddGpu("GPU-a", "0000:01:00.0");
  PlatformLoader loader = Loader();
  auto driver = loader.Open();
  ASSERT_THAT(driver, IsOk());
  inventory::ScanResult scan{.driver = {}, .gpus = {(*driver)->ReadGpu(0)}};
  EXPECT_EQ(loader.PlatformOf(scan), inventory::Platform::kNvml);
  scan.gpus[0]->name = "Orin (nvgpu)";
  EXPECT_EQ(loader.PlatformOf(scan), inventory::Platform::kTegra);
}

}  // namespace
}  // namespace ndp::driver
