#include "cdi/device_nodes.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "cdi/delivery.h"
#include "resources/build.h"
#include "testing/fake_node.h"
#include "testing/manual_clock.h"
#include "testing/test_machine.h"

namespace ndp::cdi {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;

// Strategy envvar, in a container without the host's /dev. It lacks /dev/nvidia1 and nvidia-uvm.
class DeviceNodesTest : public testing::Test {
 protected:
  DeviceNodesTest() {
    settings_.common.driver_root_ctr_path = settings_.common.host_root = node_.fs().root();
    settings_.common.dev_root = "/";
    node_.File("/proc/devices", "195 nvidia\n508 nvidia-uvm\n");
    machine_.device_nodes = {"/dev/nvidiactl", "/dev/nvidia0"};
  }

  std::vector<std::string> Reasons(bool has_seen_nodes = true) {
    const auto machine = std::make_shared<const inventory::MachineState>(machine_);
    const auto resources = resources::Build(settings_, machine_, {});
    std::vector<std::string> reasons;
    for (const Condition& condition : FindMissingNodes(
             {settings_, machine, pods_, *resources, conditions_},
             ChooseDelivery(settings_, NodeFactsReader().Read(settings_, machine->platform)),
             has_seen_nodes)) {
      reasons.push_back(condition.reason.name());
    }
    return reasons;
  }

  FakeNode node_;
  config::Settings settings_;
  inventory::MachineState machine_ = TestGpus(2);
  resources::PodDevices pods_;
  ManualClock clock_;
  Conditions conditions_{clock_};
};

TEST_F(DeviceNodesTest, OurOwnDevCountsOnlyForNodesThatAreHandedOut) {
  EXPECT_THAT(Reasons(), IsEmpty());
  settings_.plugin.pass_device_specs = true;
  EXPECT_THAT(Reasons(), ElementsAre("DeviceNodeMissing"));
  machine_.device_nodes.clear();
  EXPECT_THAT(Reasons(/*has_seen_nodes=*/false), IsEmpty());
}

TEST_F(DeviceNodesTest, AMissingUvmModuleIsSeenFromEveryContainer) {
  node_.File("/proc/devices", "195 nvidia\n");
  EXPECT_THAT(Reasons(), ElementsAre("UvmNodeMissing"));
}

TEST_F(DeviceNodesTest, TheHostsDevCountsUnlessTheRuntimeCreatesNodes) {
  node_.File("/dev/null");
  const std::string link = "/usr/lib64/libnvidia-container.so.1";
  node_.Link(link, "libnvidia-container.so.1.18.0");
  EXPECT_THAT(Reasons(), ElementsAre("DeviceNodeMissing", "UvmNodeMissing"));
  std::filesystem::remove(node_.Path(link));
  node_.Link(link, "libnvidia-container.so.1.17.8");
  EXPECT_THAT(Reasons(), IsEmpty());
}

TEST_F(DeviceNodesTest, NodesThatGoWithTheDriverDoNotEndItsGracePeriod) {
  node_.File("/dev/null");
  machine_.device_nodes.clear();
  EXPECT_THAT(Reasons(), IsEmpty()) << "the module is not loaded";
  node_.File("/proc/driver/nvidia/version");
  EXPECT_THAT(Reasons(), testing::SizeIs(4));
  conditions_.Report(ConditionSource::kDriverFiles,
                     {{.reason = Reason::kDriverUnavailable},
                      {.reason = Reason::kUvmNodeMissing, .blocks = true}});
  EXPECT_THAT(Reasons(), ElementsAre("UvmNodeMissing")) << "it was missing before";
}

TEST_F(DeviceNodesTest, InjectedNodesArePassedOnOnlyIfTheyAreThoseOfTheHost) {
  node_.File("/proc/self/mountinfo", "9 8 0:77 /nvidiactl /dev/nvidiactl ro - tmpfs tmpfs rw\n");
  EXPECT_FALSE(NodeFactsReader().Read(settings_, inventory::Platform::kNvml).dev.can_pass)
      << "from a driver container";
  node_.File("/proc/self/mountinfo", "9 8 0:5 /nvidiactl /dev/nvidiactl ro - devtmpfs udev rw\n");
  EXPECT_TRUE(NodeFactsReader().Read(settings_, inventory::Platform::kNvml).dev.can_pass);
  settings_.common.dev_root = "/home/kubernetes/bin/nvidia";
  EXPECT_FALSE(NodeFactsReader().Read(settings_, inventory::Platform::kNvml).dev.can_pass);
}

}  // namespace
}  // namespace ndp::cdi
