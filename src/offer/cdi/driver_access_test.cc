#include "cdi/driver_access.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdlib>
#include <map>

#include "testing/cdi_nodes.h"
#include "testing/manual_clock.h"

namespace ndp::cdi {
namespace {

using config::DeviceListStrategy;
using testing::AllOf;
using testing::Contains;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::IsSupersetOf;
using testing::Key;
using testing::Not;
using testing::Pair;

#if defined(__aarch64__)
const std::string kDebianDirectory = "/usr/lib/aarch64-linux-gnu/";
#else
const std::string kDebianDirectory = "/usr/lib/x86_64-linux-gnu/";
#endif
const std::string kRedHatDirectory = "/usr/lib64/";

class DriverAccessTest : public testing::Test {
 protected:
  DriverAccessTest() {
    unsetenv("XDG_DATA_DIRS");
    settings_.common.driver_root_ctr_path = settings_.common.host_root =
        node_.files.fs().root().string();
    settings_.plugin.device_list_strategies = {DeviceListStrategy::kDriverMounts};
    settings_.plugin.socket_dir = node_.files.Path("/plugins");
    AddNvidiaNodes(node_.files, 1);
    node_.machine.platform = inventory::Platform::kNvml;
    node_.machine.driver.driver_version = "570.1";
    resources_.resources = {{.name = "nvidia.com/gpu"}};
  }

  const DriverAccess& Update() {
    node_.ReadDeviceNodes();
    if (state_ == nullptr || *state_ != node_.machine) {
      state_ = std::make_shared<inventory::MachineState>(node_.machine);
    }
    return finder_.Update(
        {settings_, state_, pods_, resources_, conditions_},
        std::make_shared<NodeFacts>(NodeFactsReader().Read(settings_, state_->platform)));
  }
  // Container path to host path.
  std::map<std::string, std::string> Mounts() {
    const DriverAccess& access = Update();
    EXPECT_THAT(Problems(), IsEmpty());
    std::map<std::string, std::string> mounts;
    for (const Mount& mount : *access.mounts) {
      EXPECT_TRUE(mounts.emplace(mount.container_path, mount.host_path).second)
          << mount.container_path << " twice";
    }
    return mounts;
  }
  // What blocks all devices.
  std::vector<std::string> Problems() const {
    std::vector<std::string> messages;
    for (const Condition& condition : conditions_.Of(ConditionSource::kDriverFiles)) {
      if (condition.blocks) messages.push_back(condition.message + condition.next_step);
    }
    return messages;
  }

  CdiNode node_;
  config::Settings settings_;
  std::shared_ptr<const inventory::MachineState> state_;
  resources::PodDevices pods_;
  resources::Resources resources_;
  ManualClock clock_;
  Conditions conditions_{clock_};
  DriverAccessFinder finder_;
};

TEST_F(DriverAccessTest, LibrariesHaveTheNamesThatProgramsOpenWhereBothLoadersLook) {
  AddDriver(node_.files, "570.1");
  const auto mounts = Mounts();
  for (const std::string& directory : {kDebianDirectory, kRedHatDirectory}) {
    for (const char* name :
         {"libcuda.so.1", "libcuda.so", "libnvidia-ml.so.1", "libnvidia-ml.so",
          "libnvidia-nvvm.so.4", "libnvidia-nvvm.so.570.1", "libnvidia-gpucomp.so.570.1",
          "libGLX_indirect.so.0", "libnvidia-egl-gbm.so.1", "vdpau/libvdpau_nvidia.so.1"}) {
      EXPECT_THAT(mounts, Contains(Key(directory + name)));
    }
    EXPECT_THAT(mounts, Not(Contains(Key(directory + "libcuda.so.570.1"))))
        << "no program asks for it";
  }
}

// An old answer outlives a driver update, and the host's links lead to the new driver.
TEST_F(DriverAccessTest, HostPathsAreTheHostsLinksIfTheyLeadToTheLibrary) {
  const std::string host = "/usr/lib/x86_64-linux-gnu/";
  AddDriver(node_.files, "570.1");
  node_.files.Library(host, "libcuda.so.535.9", "libcuda-old.so.1");
  node_.files.Library(host, "libnvoptix.so.570.1", "libnvoptix.so.570.1");
  std::filesystem::remove(node_.files.Path(host + "libnvidia-opencl.so.1"));
  node_.files.Link(host + "libnvidia-opencl.so.1", "libcuda.so.535.9");
  const auto mounts = Mounts();
  EXPECT_EQ(mounts.at(kRedHatDirectory + "libcuda.so.1"), host + "libcuda.so.1");
  EXPECT_EQ(mounts.at(kRedHatDirectory + "libcuda.so"), host + "libcuda.so.1");
  EXPECT_EQ(mounts.at(kRedHatDirectory + "libnvoptix.so.570.1"), host + "libnvoptix.so.570.1");
  EXPECT_EQ(mounts.at(kRedHatDirectory + "libnvidia-opencl.so.1"),
            host + "libnvidia-opencl.so.570.1");
}

TEST_F(DriverAccessTest, OtherFilesAreWhereCdiPutsThemAndProgramsInUsrBin) {
  AddDriver(node_.files, "570.1");
  std::filesystem::remove(node_.files.Path("/usr/bin/nvidia-smi"));
  node_.files.Program("/usr/local/bin/nvidia-smi");
  const auto mounts = Mounts();
  EXPECT_THAT(
      mounts,
      IsSupersetOf(
          {Pair("/usr/bin/nvidia-smi", "/usr/local/bin/nvidia-smi"),
           Pair("/etc/OpenCL/vendors/nvidia.icd", "/etc/OpenCL/vendors/nvidia.icd"),
           Pair("/etc/vulkan/icd.d/nvidia_icd.json", "/usr/share/vulkan/icd.d/nvidia_icd.json"),
           Pair("/lib/firmware/nvidia/570.1/gsp_ga10x.bin",
                "/lib/firmware/nvidia/570.1/gsp_ga10x.bin")}));
  EXPECT_THAT(mounts, Not(Contains(Key(HasSubstr("socket")))))
      << "a runtime would make a directory in its place while the daemon is down";
}

TEST_F(DriverAccessTest, HostPathsAreBelowTheDriverRootOfTheHost) {
  AddDriver(node_.files, "570.1");
  settings_.common.driver_root = "/run/nvidia/driver";
  for (const auto& [container, host] : Mounts()) {
    EXPECT_TRUE(host.starts_with("/run/nvidia/driver/")) << host;
    EXPECT_FALSE(container.starts_with("/run/nvidia/driver/")) << container;
  }
}

TEST_F(DriverAccessTest, CudaLinksAreMountedOnlyWhileTheyExist) {
  AddDriver(node_.files, "570.1");
  const std::string place = "/usr/local/nvidia";
  const std::string links = "/plugins/.ndp-cuda-links-v1";
  EXPECT_THAT(Mounts(), Not(Contains(Key(place)))) << "the kubelet has not made its directory";
  node_.files.File(links);
  EXPECT_THAT(Mounts(), Not(Contains(Key(place))));
  EXPECT_THAT(conditions_.Of(ConditionSource::kDriverFiles),
              ElementsAre(testing::Field(&Condition::reason, Reason::kCudaLinksNotWritten)));
  for (int round = 0; round < 2; ++round) {
    std::filesystem::remove_all(node_.files.Path(links));
    const auto mounts = Mounts();
    EXPECT_TRUE(
        mounts.contains(std::filesystem::read_symlink(mounts.at(place) + "/lib64/libcuda.so.1")));
  }
  settings_.cdi.disabled_hooks = {"update-ldcache"};
  EXPECT_THAT(Mounts(), Not(Contains(Key(place))));
  settings_.cdi.disabled_hooks = {};
  node_.files.File("/run/cri-dockerd.sock");
  EXPECT_THAT(Mounts(), Not(Contains(Key(place))));
}

TEST_F(DriverAccessTest, InAContainerCudaLinksHaveTheKubeletsPath) {
  AddDriver(node_.files, "570.1");
  node_.files.File("/plugins/kubelet.sock");
  node_.files.File("/proc/self/mountinfo", "9 8 0:50 / / rw - overlay overlay rw\n");
  EXPECT_EQ(Mounts().at("/usr/local/nvidia"), "/var/lib/kubelet/device-plugins/.ndp-cuda-links-v1");
}

TEST_F(DriverAccessTest, ASonameThatIsAPathIsIgnored) {
  AddDriver(node_.files, "570.1");
  node_.files.File("/usr/lib/x86_64-linux-gnu/libevil.so.570.1", ElfFile("../../etc/passwd"));
  EXPECT_THAT(Mounts(), AllOf(Not(Contains(Key(HasSubstr("passwd")))),
                              Contains(Key(kRedHatDirectory + "libevil.so.570.1"))));
}

TEST_F(DriverAccessTest, ExtraClassesBringTheirNodesAndFiles) {
  AddDriver(node_.files, "570.1");
  node_.files.Device("/dev/gdrdrv", 240, 0);
  node_.files.Device("/dev/nvidia-fs0", 241, 0);
  node_.files.File("/etc/cufile.json");
  EXPECT_THAT(Mounts(), Not(Contains(Key("/etc/cufile.json"))));
  EXPECT_THAT(Update().device_nodes, IsEmpty());
  settings_.plugin.gdrcopy_enabled = settings_.plugin.gds_enabled = settings_.plugin.mofed_enabled =
      true;
  EXPECT_THAT(Mounts(), Contains(Key("/etc/cufile.json")));
  EXPECT_THAT(Update().device_nodes, ElementsAre("/dev/gdrdrv", "/dev/nvidia-fs0"));
  EXPECT_THAT(conditions_.Of(ConditionSource::kDriverFiles),
              ElementsAre(testing::Field(&Condition::message, HasSubstr("mofed is enabled"))));
}

TEST_F(DriverAccessTest, TheSameMountsAreTheSameObject) {
  AddDriver(node_.files, "570.1");
  const auto first = Update().mounts;
  node_.machine.indices_valid = false;
  EXPECT_EQ(Update().mounts, first) << "another list would be sent to the kubelet";
  std::filesystem::remove_all(node_.files.Path("/usr/lib"));
  AddDriver(node_.files, "575.1");
  node_.machine.driver.driver_version = "575.1";
  EXPECT_THAT(Mounts(), Contains(Key(kRedHatDirectory + "libnvidia-gpucomp.so.575.1")));
}

TEST_F(DriverAccessTest, MissingFilesBlockAllDevicesUntilTheyAreThere) {
  EXPECT_THAT(Update().mounts, testing::Pointee(IsEmpty()));
  EXPECT_THAT(Problems(), ElementsAre(HasSubstr("--driver-root-ctr-path")));
  AddDriver(node_.files, "570.1");
  EXPECT_THAT(Mounts(), Not(IsEmpty()));
  node_.files.RemoveDevice("/dev/nvidia-uvm");
  Update();
  EXPECT_THAT(Problems(), ElementsAre(HasSubstr("nvidia-modprobe")));
  resources_.resources.clear();
  Update();
  EXPECT_THAT(Problems(), IsEmpty()) << "there is nothing to block";
}

TEST_F(DriverAccessTest, MountsDoNotWorkOnAllPlatforms) {
  node_.machine.platform = inventory::Platform::kTegra;
  Update();
  EXPECT_THAT(Problems(), ElementsAre(AllOf(HasSubstr("tegra"), HasSubstr("cdi-cri"))));
}

TEST_F(DriverAccessTest, AutoDoesForPodsWhatARuntimeDidForUs) {
  AddDriver(node_.files, "570.1");
  settings_.plugin.device_list_strategies = {DeviceListStrategy::kAuto};
  EXPECT_NE(Update().mounts, nullptr);
  EXPECT_EQ(Update().delivery.name(), "driver-mounts");
  node_.files.File("/proc/self/mountinfo",
                   "9 8 8:1 /libnvidia-ml.so.1 /usr/lib64/libnvidia-ml.so.1 ro - ext4 a rw\n");
  EXPECT_EQ(Update().mounts, nullptr);
  EXPECT_EQ(Update().delivery.name(), "envvar");
  EXPECT_THAT(Update().delivery.why, HasSubstr("/usr/lib64/libnvidia-ml.so.1"));
  node_.files.File("/proc/self/mountinfo", "");
  EXPECT_NE(Update().mounts, nullptr);
  node_.machine.platform = inventory::Platform::kTegra;
  EXPECT_EQ(Update().mounts, nullptr);
  EXPECT_THAT(Update().delivery.why, HasSubstr("tegra"));
}

TEST_F(DriverAccessTest, OtherStrategiesNeedNoDriverFiles) {
  settings_.plugin.device_list_strategies = {DeviceListStrategy::kEnvvar,
                                             DeviceListStrategy::kCdiCri};
  EXPECT_EQ(Update().mounts, nullptr);
  EXPECT_EQ(Update().delivery.name(), "envvar, cdi-cri");
  EXPECT_THAT(Problems(), IsEmpty());
}

}  // namespace
}  // namespace ndp::cdi
