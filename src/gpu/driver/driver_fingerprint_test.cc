#include "driver/driver_fingerprint.h"

#include <gtest/gtest.h>

#include <filesystem>

#include "testing/fake_node.h"

namespace ndp::driver {
namespace {

class DriverFingerprintTest : public testing::Test {
 protected:
  DriverFingerprintTest() {
    node_.Directory("/proc/driver/nvidia/capabilities/gpu0/mig/gi1/ci0");
    node_.File("/lib.so", "1");
    node_.Device("/dev/nvidia0", 195, 0);
    before_ = Read();
  }
  DriverFingerprint Read() const {
    return ReadFingerprint(node_.fs(), node_.fs(), node_.Path("/lib.so"));
  }
  // Which part has changed since the beginning.
  std::string Changed() const { return before_.Difference(Read()); }

  FakeNode node_;
  DriverFingerprint before_;
};

TEST_F(DriverFingerprintTest, IsEqualIfNothingHasChanged) { EXPECT_EQ(Changed(), ""); }

TEST_F(DriverFingerprintTest, AComputeInstanceThatGoes) {
  std::filesystem::remove(node_.Path("/proc/driver/nvidia/capabilities/gpu0/mig/gi1/ci0"));
  EXPECT_EQ(Changed(), "MIG instances");
}

TEST_F(DriverFingerprintTest, AGpuInstanceThatComes) {
  node_.Directory("/proc/driver/nvidia/capabilities/gpu0/mig/gi2");
  EXPECT_EQ(Changed(), "MIG instances");
}

TEST_F(DriverFingerprintTest, MigMinors) {
  node_.File("/proc/driver/nvidia-caps/mig-minors", "config 1\n");
  EXPECT_EQ(Changed(), "MIG minors");
}

TEST_F(DriverFingerprintTest, OnlyNvidiasDeviceNodes) {
  node_.Device("/dev/sda", 8, 0);
  EXPECT_EQ(Changed(), "");
  node_.Device("/dev/nvidia-uvm", 508, 0);
  EXPECT_EQ(Changed(), "device nodes");
  EXPECT_TRUE(before_.SameGpus(Read()));
}

TEST_F(DriverFingerprintTest, ANewGpuComesBeforeWhatComesWithIt) {
  node_.Device("/dev/nvidia3", 195, 3);
  node_.Directory("/proc/driver/nvidia/capabilities/gpu3/mig");
  EXPECT_EQ(Changed(), "GPUs");
  EXPECT_FALSE(before_.SameGpus(Read()));
  const DriverFingerprint with_node = Read();
  node_.Directory("/proc/driver/nvidia/gpus/0000:1b:00.0");
  EXPECT_FALSE(with_node.SameGpus(Read()));
}

TEST_F(DriverFingerprintTest, AReplacedLibrary) {
  node_.File("/new.so", "2");
  std::filesystem::rename(node_.Path("/new.so"), node_.Path("/lib.so"));
  EXPECT_EQ(Changed(), "driver library");
}

}  // namespace
}  // namespace ndp::driver
