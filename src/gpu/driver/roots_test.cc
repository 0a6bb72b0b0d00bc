#include "driver/roots.h"

#include <gtest/gtest.h>

#include <string>

#include "testing/temp_dir.h"

namespace ndp::driver {
namespace {

constexpr const char* kDriver = "/opt/driver";

// A node whose / is `dir_`, with the driver below it.
class RootsTest : public testing::Test {
 protected:
  RootsTest() { AddNode("", "nvidiactl"); }

  void AddNode(const std::string& root, const std::string& name) const {
    const std::string prefix = root.empty() ? "" : root.substr(1) + "/";
    dir_.Write(prefix + "dev/" + name, "");
    dir_.Write(prefix + "dev.list", "/dev/" + name + " c 195 255 0666 0\n");
  }
  std::string Default() const { return DefaultDevRoot(kDriver, driver_); }
  // As a path of the node.
  std::string Seen(const std::string& dev_root) const {
    return DevicesRoot(kDriver, dev_root, driver_, host_).root().lexically_relative(host_.root());
  }

  const TempDir dir_;
  const os::HostFs host_{dir_.path()};
  const os::HostFs driver_{host_.Path(kDriver)};
};

TEST_F(RootsTest, OnlyADeviceNodeMakesTheDriverRootTheDefault) {
  EXPECT_EQ(Default(), "/");
  dir_.Write("opt/driver/dev/.keep", "");
  dir_.Write("opt/driver/dev/shm/file", "");
  dir_.Write("opt/driver/dev/nvidiactl", "");  // the mount point of a single node
  EXPECT_EQ(Default(), "/");
  AddNode(kDriver, "null");  // a driver container that has not loaded its modules yet
  EXPECT_EQ(Default(), kDriver);
}

TEST_F(RootsTest, TheDeviceRootIsObeyed) {
  AddNode("/run/devices", "nvidiactl");
  for (const bool driver_has_nodes : {false, true}) {
    dir_.Write("opt/driver/dev/.keep", "");
    if (driver_has_nodes) AddNode(kDriver, "nvidiactl");
    EXPECT_EQ(Seen("/"), ".");
    EXPECT_EQ(Seen(kDriver), "opt/driver");
    EXPECT_EQ(Seen("/run/devices"), "run/devices");
  }
}

TEST_F(RootsTest, OtherNodesStandInForADeviceRootThatIsNotMounted) {
  EXPECT_EQ(Seen("/run/devices"), ".");
  EXPECT_EQ(Seen(kDriver), ".");
  AddNode(kDriver, "nvidiactl");
  EXPECT_EQ(Seen("/run/devices"), "opt/driver");
}

}  // namespace
}  // namespace ndp::driver
