#include "cdi/build.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <optional>
#include <utility>

#include "base/text.h"
#include "testing/cdi_nodes.h"

namespace ndp::cdi {
namespace {

using testing::Contains;
using testing::ElementsAre;
using testing::Field;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::Not;
using testing::Pair;

class BuildTest : public testing::Test {
 protected:
  Built Run() {
    node_.ReadDeviceNodes();
    return Build(options_, node_.machine, node_.files.fs(), node_.files.fs());
  }
  std::vector<std::string> Names(const Built& built) const {
    std::vector<std::string> names;
    if (const Spec* spec = built.Find("gpu")) {
      for (const Device& device : spec->devices) names.push_back(device.name);
    }
    return names;
  }

  CdiNode node_;
  CdiOptions options_;
};

TEST_F(BuildTest, WithoutGpusThereIsNoSpecAndNoTrouble) {
  FillEightH100(node_);
  node_.machine.gpus.clear();
  Built built = Run();
  EXPECT_THAT(built.specs, IsEmpty());
  EXPECT_EQ(built.gpu_trouble, "");
}

TEST_F(BuildTest, NoGpuNeedsNoDriverFiles) {
  node_.machine.platform = inventory::Platform::kNvml;
  EXPECT_EQ(Run().gpu_trouble, "");
}

TEST_F(BuildTest, GpusWithoutMigDevicesHaveNoEntry) {
  FillEightH100(node_);
  for (inventory::Gpu& gpu : node_.machine.gpus) {
    gpu.mig_mode = nvml::MigMode{.current = true, .pending = true};
  }
  Built built = Run();
  EXPECT_THAT(built.specs, IsEmpty());
  EXPECT_EQ(built.gpu_trouble, "");
  EXPECT_THAT(built.troubles, Contains(Pair(node_.machine.gpus[0].uuid, HasSubstr("MIG mode"))));
}

TEST_F(BuildTest, OnlyTheDeviceWithoutItsNodeIsLeftOut) {
  FillEightH100(node_);
  node_.machine.gpus[3].device_nodes = {"/dev/nvidia99"};
  Built built = Run();
  EXPECT_EQ(Names(built).size(), 7U);
  EXPECT_THAT(built.troubles,
              ElementsAre(Pair(node_.machine.gpus[3].uuid, HasSubstr("/dev/nvidia99"))));
}

TEST_F(BuildTest, OnlyTheMigDeviceWithoutCapabilityNodesIsLeftOut) {
  FillA100Mig(node_);
  inventory::MigDevice& mig = node_.machine.gpus[1].mig[0];
  mig.device_nodes.clear();
  mig.trouble = "mig-minors has no entry gpu1/gi1/access";
  Built built = Run();
  EXPECT_THAT(Names(built), Not(Contains(mig.uuid)));
  EXPECT_THAT(Names(built), Contains(node_.machine.gpus[1].mig[1].uuid));
  EXPECT_THAT(built.troubles, Contains(Pair(mig.uuid, mig.trouble)));
}

TEST_F(BuildTest, MissingDriverFilesConcernOnlyTheGpuClass) {
  FillEightH100(node_);
  node_.machine.driver.driver_version = "999.1";
  node_.files.Device("/dev/gdrdrv", 235, 0);
  options_.gdrcopy = true;
  Built built = Run();
  EXPECT_EQ(built.Find("gpu"), nullptr);
  EXPECT_THAT(built.gpu_trouble, HasSubstr("its kernel module has version 999.1"));
  EXPECT_THAT(built.gpu_trouble_step, HasSubstr("drain and reboot"));
  EXPECT_NE(built.Find("gdrcopy"), nullptr);
}

TEST_F(BuildTest, DevicesWithForbiddenNamesAreLeftOut) {
  FillA100Mig(node_);
  node_.machine.gpus[1].mig[0].uuid = "MIG-GPU-8a5e/3/0";
  EXPECT_THAT(Run().troubles, Contains(Pair("MIG-GPU-8a5e/3/0", HasSubstr("device name"))));
}

TEST_F(BuildTest, TheSecondDeviceOfOneNameIsLeftOut) {
  FillEightH100(node_);
  node_.machine.gpus[1].uuid = node_.machine.gpus[0].uuid;
  EXPECT_EQ(Names(Run()).size(), 7U);
}

TEST_F(BuildTest, TypeIndexNamesAndAllDevice) {
  FillA100Mig(node_);
  options_.naming = Naming::kTypeIndex;
  options_.all_device = true;
  Built built = Run();
  EXPECT_THAT(Names(built), ElementsAre("all", "gpu0", "mig1:0", "mig1:1"));
  // One node of the parent, three of the first GPU, four capabilities.
  EXPECT_EQ(built.Find("gpu")->Find("all")->edits.device_nodes.size(), 8U);
}

// That is the order of the names.
TEST_F(BuildTest, TheAllDeviceHasTheHooksOfTheOthersInTheirOrder) {
  FillA100Mig(node_);
  node_.machine.gpus[1].mig.clear();
  node_.machine.gpus[1].mig_mode = {};
  node_.machine.gpus[0].uuid = "GPU-z";
  node_.machine.gpus[1].uuid = "GPU-a";
  options_.all_device = true;
  const Built built = Run();
  ASSERT_THAT(Names(built), ElementsAre("GPU-a", "GPU-z", "all"));
  const std::vector<Device>& devices = built.Find("gpu")->devices;
  EXPECT_THAT(devices[2].edits.hooks,
              ElementsAre(devices[0].edits.hooks.at(0), devices[0].edits.hooks.at(1),
                          devices[1].edits.hooks.at(0), devices[1].edits.hooks.at(1)));
}

TEST_F(BuildTest, GraphicsSlicesGetTheirGpusDrmNodes) {
  FillA100Mig(node_);
  node_.machine.gpus[1].mig[0].gpu_instance_profile = 10;
  Built built = Run();
  const Device* mig = built.Find("gpu")->Find(node_.machine.gpus[1].mig[0].uuid);
  ASSERT_NE(mig, nullptr);
  EXPECT_THAT(mig->edits.device_nodes, Contains(Field(&DeviceNode::path, "/dev/dri/card2")));
  EXPECT_EQ(mig->edits.hooks.size(), 1U);
}

// The usual directories of X come before those below a second library directory.
TEST_F(BuildTest, TheFirstXorgModuleInNvidiasOrderIsTaken) {
  FillEightH100(node_);
  node_.files.File("/usr/lib64/libnvidia-more.so.550.54.15", ElfFile("libnvidia-more.so.1"));
  const std::vector<std::string> directories = {
      "/usr/lib64/xorg/modules/drivers", "/usr/lib/xorg/modules/drivers",
      "/usr/lib/x86_64-linux-gnu/nvidia/xorg", "/usr/lib/x86_64-linux-gnu/xorg/modules/drivers"};
  for (auto last = directories.rbegin(); last != directories.rend(); ++last) {
    const std::string path = *last + "/nvidia_drv.so";
    node_.files.File(path);
    const Built built = Run();
    std::vector<std::string> found;
    for (const Mount& mount : built.Find("gpu")->edits.mounts) {
      if (mount.container_path.ends_with("nvidia_drv.so")) found.push_back(mount.container_path);
    }
    EXPECT_THAT(found, ElementsAre(path));
  }
}

// The order in which the files are found: here a link with the name of GBM's library leads to
// another one.
TEST_F(BuildTest, GraphicsLinksAreInTheOrderOfFiles) {
  FillEightH100(node_);
  const std::string directory = "/usr/lib/x86_64-linux-gnu";
  const std::string producer = "libnvidia-vulkan-producer.so.550.54.15";
  node_.files.File(fmt::format("{}/{}", directory, producer));
  node_.files.Link(directory + "/libnvidia-egl-gbm.so.9.9", producer);
  const Built built = Run();
  const std::vector<std::string>& args = built.Find("gpu")->edits.hooks.at(0).args;
  ASSERT_GE(args.size(), 7U);
  EXPECT_EQ(args[4], fmt::format("{}::{}/libnvidia-vulkan-producer.so", producer, directory));
  EXPECT_EQ(args[6],
            fmt::format("../libnvidia-allocator.so.1::{}/gbm/nvidia-drm_gbm.so", directory));
}

TEST_F(BuildTest, AByPathLinkToAnotherGpusNodeIsNotTaken) {
  FillA100Mig(node_);
  std::filesystem::remove(node_.files.Path("/dev/dri/by-path/pci-0000:07:00.0-card"));
  node_.files.Link("/dev/dri/by-path/pci-0000:07:00.0-card", "../card2");
  Built built = Run();
  EXPECT_THAT(built.Find("gpu")->Find(node_.machine.gpus[0].uuid)->edits.hooks[0].args,
              Not(Contains(HasSubstr("card2"))));
}

TEST_F(BuildTest, OnlyDrmFilesThatTheNodeShouldHaveAreMissed) {
  FillA100Mig(node_);
  const std::string sysfs = "/sys/bus/pci/devices/0000:07:00.0/drm/";
  const auto nodes = [this](const Built& built) {
    return built.Find("gpu")->Find(node_.machine.gpus[0].uuid)->edits.device_nodes.size();
  };
  const std::size_t usual = nodes(Run());
  node_.files.Link(sysfs + "controlD65", "card1");
  EXPECT_THAT(Run().warnings, IsEmpty());
  std::filesystem::remove(node_.files.Path("/dev/dri/by-path/pci-0000:07:00.0-card"));
  EXPECT_THAT(Run().warnings, ElementsAre(HasSubstr("no link /dev/dri/by-path")));
  std::filesystem::remove_all(node_.files.Path("/dev/dri/by-path"));
  EXPECT_THAT(Run().warnings, IsEmpty());
  EXPECT_EQ(nodes(Run()), usual);
  node_.files.RemoveDevice("/dev/dri/card1");
  EXPECT_THAT(Run().warnings, ElementsAre(HasSubstr("/dev/dri/card1 is left out")));
}

TEST_F(BuildTest, TheDevRootCountsEvenIfTheDriverRootHasNodes) {
  FillEightH100(node_);
  options_.driver_root = "/run/nvidia/driver";
  Built built = Run();
  EXPECT_EQ(built.Find("gpu")->devices[0].edits.device_nodes[0].host_path, "");
  EXPECT_THAT(built.Find("gpu")->edits.mounts,
              Each(Field(&Mount::host_path, testing::StartsWith("/run/nvidia/driver/"))));
}

// Runtimes follow links on the host, outside the driver's root.
TEST_F(BuildTest, MountsBehindLinksThatLeaveADriverContainerAreOfTheRealFile) {
  FillEightH100(node_);
  const auto mount_of = [&](std::string_view container_path) {
    Built built = Run();
    for (const Mount& mount : built.Find("gpu")->edits.mounts) {
      if (mount.container_path == container_path) return mount.host_path;
    }
    return std::string();
  };
  std::filesystem::remove(node_.files.Path("/usr/bin/nvidia-smi"));
  node_.files.Program("/opt/alternatives/smi");
  node_.files.Link("/usr/bin/nvidia-smi", "/opt/alternatives/smi");
  EXPECT_EQ(mount_of("/usr/bin/nvidia-smi"), "/usr/bin/nvidia-smi");
  options_.driver_root = "/run/nvidia/driver";
  EXPECT_EQ(mount_of("/usr/bin/nvidia-smi"), "/run/nvidia/driver/opt/alternatives/smi");
}

TEST_F(BuildTest, NodesAreThoseOfTheHostIfTheDriverRootHasNone) {
  FillEightH100(node_);
  FakeNode driver;
  AddDriver(driver, "550.54.15");
  Built built = Build(options_, node_.machine, driver.fs(), node_.files.fs());
  EXPECT_EQ(Names(built).size(), 8U);
}

TEST_F(BuildTest, ClassesWithoutDevicesHaveNoSpec) {
  options_.gds = options_.mofed = options_.gdrcopy = true;
  options_.imex_channels = {0};
  node_.files.File("/etc/cufile.json");  // of GDS, but not a device
  EXPECT_THAT(Run().specs, IsEmpty());
}

TEST_F(BuildTest, TegraHasOneIdWhateverItsName) {
  FillTegra(node_);
  for (const bool known_to_nvml : {false, true}) {
    if (known_to_nvml) node_.machine.gpus = {MakeGpu(0, "GPU-a", "", "NVIDIA Thor")};
    options_.tegra_by_id = known_to_nvml;
    for (const auto& [naming, name] :
         {std::pair(Naming::kUuid, "tegra"), std::pair(Naming::kIndex, "0")}) {
      options_.naming = naming;
      const Built built = Run();
      ASSERT_THAT(Names(built), ElementsAre(name));
      EXPECT_EQ(built.Find("gpu")->devices[0].id, "tegra");
    }
  }
}

TEST_F(BuildTest, EachGpuOfATegraGetsOnlyItsOwnNode) {
  const struct {
    const char* what;
    std::vector<std::optional<unsigned>> minors;  // the integrated GPU comes first
    std::vector<std::string> nodes;               // of each GPU
  } rows[] = {
      {"in order", {0U, 1U}, {"/dev/nvidia0 /dev/nvidia2", "/dev/nvidia1"}},
      {"the card is first", {1U, 0U}, {"/dev/nvidia1 /dev/nvidia2", "/dev/nvidia0"}},
      {"an Orin", {std::nullopt, 1U}, {"/dev/nvidia0 /dev/nvidia2", "/dev/nvidia1"}},
      {"two cards", {0U, 1U, 2U}, {"/dev/nvidia0", "/dev/nvidia1", "/dev/nvidia2"}},
  };
  FillTegra(node_);
  AddNvidiaNodes(node_.files, 3);
  node_.files.File("/etc/nvidia-container-runtime/host-files-for-container.d/l4t.csv",
                   "dev, /dev/nvidia0\ndev, /dev/nvidia1\ndev, /dev/nvidiactl\n");
  for (const auto& row : rows) {
    SCOPED_TRACE(row.what);
    node_.machine.gpus.clear();
    for (unsigned index = 0; index < row.minors.size(); ++index) {
      inventory::Gpu gpu = MakeGpu(index, fmt::format("GPU-{}", index), "", "NVIDIA GPU");
      gpu.minor = row.minors[index];
      gpu.device_nodes.clear();
      if (gpu.minor) gpu.device_nodes.push_back(fmt::format("/dev/nvidia{}", *gpu.minor));
      node_.machine.gpus.push_back(std::move(gpu));
    }
    const Built built = Run();
    const Spec* spec = built.Find("gpu");
    ASSERT_NE(spec, nullptr);
    std::vector<std::string> found;
    for (const Device& device : spec->devices) {
      std::vector<std::string> numbered;
      for (const DeviceNode& node : device.edits.device_nodes) {
        if (testing::Value(node.path, testing::MatchesRegex("/dev/nvidia[0-9]+"))) {
          numbered.push_back(node.path);
        }
      }
      found.push_back(Join(numbered, " "));
    }
    EXPECT_EQ(found, row.nodes);
  }
}

// `*` can be in any part, and devices can be named without /dev.
TEST_F(BuildTest, TegraEntriesMayBePatterns) {
  FillTegra(node_);
  const std::string csv = "/etc/nvidia-container-runtime/host-files-for-container.d/";
  node_.files.Directory("/dev/dri");
  node_.files.File(csv + "devices.csv", "dev, nvmap\ndev, /dev/*/card*\n");
  node_.files.File(csv + "drivers.csv",
                   "lib, /usr/lib/*/nvidia/*.so.1.1\nsym, /usr/lib/*/libcuda.so\n"
                   "sym, /usr/lib/aarch64-linux-gnu/nvi*\ndir, /usr/*/vulkan\n");
  const Built built = Run();
  const Spec* spec = built.Find("gpu");
  ASSERT_NE(spec, nullptr);
  EXPECT_THAT(spec->devices.at(0).edits.device_nodes,
              ElementsAre(Field(&DeviceNode::path, "/dev/nvmap"),
                          Field(&DeviceNode::path, "/dev/dri/card0")));
  EXPECT_THAT(spec->edits.mounts,
              ElementsAre(Field(&Mount::container_path, "/etc/nv_tegra_release"),
                          Field(&Mount::container_path, "/usr/share/vulkan"),
                          Field(&Mount::container_path,
                                "/usr/lib/aarch64-linux-gnu/nvidia/libcuda.so.1.1")));
  EXPECT_THAT(spec->edits.hooks.at(1).args,
              testing::Contains("nvidia/libcuda.so::/usr/lib/aarch64-linux-gnu/libcuda.so"));
}

TEST_F(BuildTest, TegraWithoutCsvFilesSaysWhatIsMissing) {
  node_.machine.platform = inventory::Platform::kTegra;
  EXPECT_THAT(Run().gpu_trouble, HasSubstr("host-files-for-container.d"));
}

TEST_F(BuildTest, WslWithoutAStoreOrDxgSaysSo) {
  node_.machine.platform = inventory::Platform::kWsl;
  EXPECT_THAT(Run().gpu_trouble, HasSubstr("libcuda.so.1.1"));
  node_.files.File("/usr/lib/wsl/drivers/nv/libcuda.so.1.1");
  EXPECT_THAT(Run().gpu_trouble, HasSubstr("/dev/dxg"));
}

// Windows may keep the files of older drivers.
TEST_F(BuildTest, WslUsesTheNewestStoreWithTheLibrary) {
  FillWsl(node_);
  const std::string old = "/usr/lib/wsl/drivers/nv_old";
  node_.files.File(old + "/libcuda.so.1.1");
  std::filesystem::last_write_time(
      node_.files.Path(old), std::filesystem::file_time_type::clock::now() - std::chrono::hours(1));
  EXPECT_THAT(Run().Find("gpu")->edits.mounts,
              Not(Contains(Field(&Mount::host_path, testing::StartsWith(old)))));
}

TEST_F(BuildTest, TheSameMachineGivesTheSameBytes) {
  FillA100Mig(node_);
  EXPECT_EQ(ToJson(*Run().Find("gpu")), ToJson(*Run().Find("gpu")));
}

}  // namespace
}  // namespace ndp::cdi
