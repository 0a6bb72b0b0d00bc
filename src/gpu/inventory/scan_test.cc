#include "inventory/scan.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_node.h"

namespace ndp::inventory {
namespace {
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;

class AssembleTest : public testing::Test {
 protected:
  MachineState Run(const ScanResult& scan) { return Assemble(Platform::kNvml, scan, node_.fs()); }

  FakeNode node_;
};

nvml::Gpu GpuAt(unsigned index, const std::string& pci) {
  nvml::Gpu gpu;
  gpu.index = index;
  gpu.minor = index;
  gpu.uuid = "GPU-" + std::to_string(index);
  gpu.pci_bus_id = pci;
  gpu.memory_bytes = 40960ULL << 20;
  return gpu;
}

nvml::Gpu MigGpu(unsigned gi) {
  nvml::Gpu gpu = GpuAt(0, "0000:07:00.0");
  gpu.minor = 5;  // mig-minors has minors, not indices
  gpu.mig_mode = nvml::MigMode{.current = true, .pending = true};
  nvml::MigDevice mig;
  mig.uuid = "MIG-1";
  mig.gpu_instance = gi;
  mig.attributes = nvml::MigAttributes{
      .gpu_instance_slices = 1, .compute_instance_slices = 1, .memory_mib = 4864};
  gpu.mig_devices = {mig};
  return gpu;
}

TEST_F(AssembleTest, AMinorThatNvmlDoesNotReportComesFromTheKernelModule) {
  node_.File("/proc/driver/nvidia/gpus/0000:07:00.0/information",
             "Model: \t\t NVIDIA H100\nDevice Minor: \t 6\nGPU Excluded:\t No\n");
  nvml::Gpu known = GpuAt(0, "0000:07:00.0");
  known.minor.reset();
  nvml::Gpu unknown = GpuAt(1, "0000:0b:00.0");
  unknown.minor.reset();
  const MachineState machine = Run({.driver = {}, .gpus = {known, unknown}});
  EXPECT_EQ(machine.gpus[0].minor, 6U);
  EXPECT_THAT(machine.gpus[0].device_nodes, ElementsAre("/dev/nvidia6"));
  EXPECT_EQ(machine.gpus[1].minor, std::nullopt);
  EXPECT_THAT(machine.gpus[1].device_nodes, IsEmpty());
}

TEST_F(AssembleTest, NumaNodeZeroIsANodeAndMinusOneIsNone) {
  node_.File("/sys/bus/pci/devices/0000:07:00.0/numa_node", "0\n");
  node_.File("/sys/bus/pci/devices/0000:0b:00.0/numa_node", "-1\n");
  const MachineState machine =
      Run({.driver = {},
           .gpus = {GpuAt(0, "0000:07:00.0"), GpuAt(1, "0000:0b:00.0"), GpuAt(2, "0000:0c:00.0")}});
  EXPECT_EQ(machine.gpus.at(0).numa_node, 0);
  EXPECT_EQ(machine.gpus.at(1).numa_node, std::nullopt);
  EXPECT_EQ(machine.gpus.at(2).numa_node, std::nullopt);
}

TEST_F(AssembleTest, AGpuThatCannotBeReadDoesNotHideOthers) {
  const MachineState machine =
      Run({.driver = {},
           .gpus = {
               std::unexpected(nvml::Failure{nvml::kGpuIsLost, "nvmlDeviceGetUUID", "GPU is lost"}),
               GpuAt(1, "0000:0b:00.0")}});
  ASSERT_EQ(machine.gpus.size(), 1U);
  EXPECT_EQ(machine.gpus[0].index, 1U);
  ASSERT_EQ(machine.unreadable.size(), 1U);
  EXPECT_EQ(machine.unreadable[0].reason, "nvmlDeviceGetUUID: GPU is lost (15)");
}

TEST_F(AssembleTest, DisplayGpusAreLeftOut) {
  nvml::Gpu display = GpuAt(0, "0000:07:00.0");
  display.name = "NVIDIA DGX Display";
  EXPECT_TRUE(Run({.driver = {}, .gpus = {display}}).gpus.empty());
}

TEST_F(AssembleTest, MigDevicesGetTheirThreeNodes) {
  node_.File("/proc/driver/nvidia-caps/mig-minors", "gpu5/gi2/access 66\ngpu5/gi2/ci0/access 67\n");
  const MachineState machine = Run({.driver = {}, .gpus = {MigGpu(2)}});
  const MigDevice& mig = machine.gpus.at(0).mig.at(0);
  EXPECT_EQ(mig.profile, "1g.5gb");
  EXPECT_EQ(mig.trouble, "");
  EXPECT_THAT(mig.device_nodes, ElementsAre("/dev/nvidia5", "/dev/nvidia-caps/nvidia-cap66",
                                            "/dev/nvidia-caps/nvidia-cap67"));
}

TEST_F(AssembleTest, AMigDeviceWhoseProfileMayNotBeReadIsWithheldAndThePrivilegeNamed) {
  node_.File("/proc/driver/nvidia-caps/mig-minors", "gpu5/gi2/access 66\ngpu5/gi2/ci0/access 67\n");
  nvml::Gpu gpu = MigGpu(2);
  gpu.memory_bytes.reset();  // refused as well
  gpu.mig_devices[0].gpu_instance_profile = std::unexpected(
      nvml::Failure{nvml::kNoPermission, "nvmlDeviceGetGpuInstanceById", "No Permission"});
  const MachineState machine = Run({.driver = {}, .gpus = {gpu}});
  const MigDevice& mig = machine.gpus.at(0).mig.at(0);
  EXPECT_EQ(mig.profile, "");
  EXPECT_THAT(mig.trouble, HasSubstr("nvmlDeviceGetGpuInstanceById"));
  EXPECT_THAT(mig.trouble, HasSubstr("privileged"));
}

TEST_F(AssembleTest, AMissingMinorConcernsOnlyThatDevice) {
  node_.File("/proc/driver/nvidia-caps/mig-minors", "gpu5/gi2/access 66\ngpu5/gi2/ci0/access 67\n");
  const MachineState machine = Run({.driver = {}, .gpus = {MigGpu(3)}});
  EXPECT_THAT(machine.gpus.at(0).mig.at(0).trouble, HasSubstr("no entry gpu5/gi3/access"));
}

TEST(LiveDeviceNodesTest, TheNodeOfUvmCountsUnlessTheKernelContradictsIt) {
  const struct {
    unsigned major;
    std::string drivers;
    bool counts;
  } rows[] = {
      {508, "195 nvidia\n508 nvidia-uvm\n", true},
      {99, " 99 nvidia-uvm\n195 nvidia\n", true},
      {508, "195 nvidia\n507 nvidia-uvm\n508 other\n", false},
      {508, "195 nvidia-frontend\n507 nvidia-uvm\n", false},
      {508, "195 nvidia\n", false},
      // This is not the list of the node's kernel, or the whole driver is unloaded.
      {508, "  1 mem\n", true},
  };
  for (const auto& [major, drivers, counts] : rows) {
    FakeNode node;
    node.Device("/dev/nvidiactl", 195, 255);
    node.Device("/dev/nvidia-uvm", major, 0);
    EXPECT_EQ(ReadLiveDeviceNodes(node.fs(), node.fs()).size(), 2U) << "without the list";
    node.File("/proc/devices", "Character devices:\n" + drivers);
    const auto nodes = ReadLiveDeviceNodes(node.fs(), node.fs());
    EXPECT_EQ(nodes.contains("/dev/nvidia-uvm"), counts) << drivers;
    EXPECT_TRUE(nodes.contains("/dev/nvidiactl")) << drivers;
  }
}

TEST(SystemMemoryTest, IsTheMemoryOfAGpuThatHasNone) {
  const TempDir dir;
  dir.Write("proc/meminfo", "MemTotal:       124928000 kB\nMemFree: 1 kB\n");
  const auto memory = [&](const nvml::Gpu& gpu) {
    return Assemble(Platform::kNvml, {.gpus = {gpu}}, os::HostFs(dir.path()))
        .gpus.at(0)
        .memory_bytes;
  };
  EXPECT_EQ(memory({.name = "NVIDIA GB10"}), 122000ULL << 20);
  EXPECT_EQ(memory({.memory_bytes = 0, .addressing_mode = 2}), 122000ULL << 20);
  EXPECT_EQ(memory({.memory_bytes = 96, .addressing_mode = 2}), 96U);
  EXPECT_EQ(memory({.name = "NVIDIA GH200", .addressing_mode = 2, .mig_mode = nvml::MigMode()}),
            std::nullopt);
  EXPECT_EQ(memory({.name = "Tesla T4"}), std::nullopt);
}

}  // namespace
}  // namespace ndp::inventory
