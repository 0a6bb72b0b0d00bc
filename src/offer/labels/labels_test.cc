#include "labels/labels.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "resources/build.h"
#include "testing/test_machine.h"

namespace ndp::labels {
namespace {
using testing::AllOf;
using testing::Contains;
using testing::ElementsAre;
using testing::Key;
using testing::Not;
using testing::Pair;

auto Has(const std::string& name, const std::string& value) {
  return Contains(Pair("nvidia.com/" + name, value));
}

class LabelsTest : public testing::Test {
 protected:
  Labels Made(const inventory::MachineState& machine) const {
    const auto offered = resources::Build(settings_, machine, {});
    EXPECT_TRUE(offered.ok());
    return NodeLabels(machine, settings_, *offered, host_);
  }
  void Share(config::SharingStrategy strategy, const std::string& offered_as = "") {
    settings_.sharing = {
        .strategy = strategy,
        .resources = {TestEntry(0, "nvidia.com/gpu", 4, config::AllDevices{}, offered_as)}};
  }

  config::Settings settings_;
  HostFacts host_;
};

TEST_F(LabelsTest, WithoutGpusThereAreNoLabelsAboutThem) {
  EXPECT_THAT(Made(TestGpus(0)), ElementsAre(Pair("nvidia.com/vgpu.present", "false")));
}

TEST_F(LabelsTest, TegraHasLabelsWithoutNvml) {
  inventory::MachineState orin;
  orin.platform = inventory::Platform::kTegra;
  EXPECT_THAT(Made(orin), Not(Contains(Key("nvidia.com/gpu.product"))));
  host_.tegra = {
      .chip = 35, .release = "# R35 (release), REVISION: 4.1", .memory_bytes = 30ULL << 30};
  EXPECT_THAT(Made(orin),
              AllOf(Has("gpu.memory", "30720"), Has("cuda.runtime-version.full", "11.4"),
                    Has("cuda.driver.major", "unknown")));
  Share(config::SharingStrategy::kTimeSlicing);
  EXPECT_THAT(Made(orin), AllOf(Has("gpu.product", "Orin-SHARED"), Has("gpu.count", "1"),
                                Has("gpu.replicas", "4"), Has("gpu.family", "ampere"),
                                Has("gpu.compute.minor", "7"), Has("mig.capable", "false")));
}

TEST_F(LabelsTest, TheFamilyIsTheDriversOrElseThatOfTheCapability) {
  struct Case {
    std::optional<unsigned> architecture;
    std::pair<int, int> capability;
    const char* family;
  };
  for (const Case& each : {Case{13, {10, 7}, "rubin"},
                           {10, {10, 3}, "blackwell"},
                           {8, {8, 9}, "ada-lovelace"},
                           {std::nullopt, {11, 0}, "blackwell"},
                           {11, {8, 7}, "ampere"},
                           {0xffffffff, {9, 0}, "hopper"},
                           {14, {14, 0}, "undefined"}}) {
    inventory::MachineState machine = TestGpus(1);
    machine.gpus[0].architecture = each.architecture;
    machine.gpus[0].compute_capability = each.capability;
    EXPECT_THAT(Made(machine), Has("gpu.family", each.family));
  }
}

TEST_F(LabelsTest, ARubinBetweenTwoBlackwellsIsMixed) {
  inventory::MachineState machine = TestGpus(3);
  machine.gpus[0].compute_capability = {10, 0};
  machine.gpus[1].compute_capability = {10, 7};
  machine.gpus[1].architecture = 13;
  machine.gpus[2].compute_capability = {12, 0};
  EXPECT_THAT(Made(machine), Has("gpu.family", "mixed"));
}

TEST_F(LabelsTest, EveryValueIsValid) {
  host_.machine_type = " Standard PC (Q35 + ICH9, 2009)\n";
  EXPECT_THAT(Made(TestGpus(1)), Has("gpu.machine", "Standard-PC-Q35-ICH9-2009"));
  host_.machine_type = "(\n";
  Share(config::SharingStrategy::kTimeSlicing);
  const Labels labels = Made(TestMachine({TestGpu(0, "[" + std::string(70, 'x') + "]")}));
  EXPECT_THAT(labels, Has("gpu.machine", "unknown"));
  EXPECT_THAT(labels, Has("gpu.product", std::string(56, 'x') + "-SHARED"));
  for (const auto& [name, value] : labels) {
    EXPECT_LE(name.size(), std::string("nvidia.com/").size() + 63) << name;
  }
}

TEST_F(LabelsTest, AModelIsDescribedInTheSameWayOnEveryNode) {
  const auto alone = Made(TestMachine({TestGpu(0, "NVIDIA L4")}));
  const auto both = Made(TestMachine(
      {TestGpu(0, "NVIDIA H100 NVL"), TestGpu(1, "NVIDIA H100 NVL"), TestGpu(2, "NVIDIA L4")}));
  EXPECT_THAT(alone, AllOf(Has("gpu.product", "NVIDIA-L4"), Has("gpu-L4.count", "1")));
  EXPECT_THAT(both, AllOf(Has("gpu.product", "mixed"), Has("gpu.count", "3"),
                          Has("gpu-H100-NVL.count", "2")));
  for (const auto& [name, value] : alone) {
    if (name.starts_with("nvidia.com/gpu-L4.")) {
      EXPECT_THAT(both, Contains(Pair(name, value)));
    }
  }
}

TEST_F(LabelsTest, GpuLabelsPromiseOnlyWhatEveryGpuOfTheResourceHas) {
  settings_.common.mig_strategy = config::MigStrategy::kMixed;
  auto machine =
      TestMachine({TestMigGpu(0, {"1g.5gb"}), TestGpu(1, "B"), TestGpu(2, "B"), TestGpu(3, "C")});
  machine.gpus[0].memory_bytes = 1ULL << 30;
  machine.gpus[1].compute_capability = machine.gpus[2].compute_capability = {7, 5};
  machine.gpus[2].memory_bytes = 16ULL << 30;
  machine.gpus[3].compute_capability = {8, 0};
  machine.gpus[3].memory_bytes = 12ULL << 30;
  EXPECT_THAT(Made(machine), AllOf(Has("gpu.product", "mixed"), Has("gpu.family", "mixed"),
                                   Has("gpu.count", "3"), Has("gpu.memory", "12288"),
                                   Has("gpu.compute.major", "7"), Has("gpu.compute.minor", "5"),
                                   Has("gpu-B.memory", "16384"), Has("mig-disabled.count", "3")));
  Share(config::SharingStrategy::kTimeSlicing, "nvidia.com/gpu.shared");
  EXPECT_THAT(Made(machine), AllOf(Has("gpu.memory", "12288"), Has("gpu.replicas", "4")));
  settings_.sharing = {};
  settings_.names.gpus = {{.pattern = "B", .resource = "nvidia.com/b"}};
  EXPECT_THAT(Made(machine),
              AllOf(Has("gpu.product", "C"), Has("gpu.family", "ampere"), Has("gpu.count", "1")));
  machine.gpus[3].excluded = "excluded by devices.exclude[0]";
  EXPECT_THAT(Made(machine),
              AllOf(Has("gpu.product", "B"), Has("gpu.memory", "16384"),
                    Has("mig-disabled.count", "2"), Not(Contains(Key("nvidia.com/gpu-C.count")))));
}

TEST_F(LabelsTest, AGpuThatDoesNotAnswerIsNotAnotherModel) {
  auto machine = TestMachine({TestGpu(0), TestGpu(1, "B")});
  machine.gpus[0].name.reset();
  machine.gpus[0].memory_bytes.reset();
  EXPECT_THAT(Made(machine),
              AllOf(Has("gpu.product", "B"), Has("gpu.count", "2"), Has("gpu.memory", "40960")));
}

TEST_F(LabelsTest, MigDevicesOfSeveralModelsHaveTheSmallestNumbers) {
  settings_.common.mig_strategy = config::MigStrategy::kSingle;
  auto machine = TestMachine({TestMigGpu(0, {"1g.10gb"}), TestMigGpu(1, {"1g.10gb"})});
  machine.gpus[0].name = "B";
  machine.gpus[0].mig[0].attributes =
      nvml::MigAttributes{.multiprocessors = 14, .memory_mib = 9984};
  machine.gpus[1].mig[0].attributes =
      nvml::MigAttributes{.multiprocessors = 16, .memory_mib = 9728};
  EXPECT_THAT(Made(machine),
              AllOf(Has("gpu.product", "mixed-MIG-1g.10gb"), Has("gpu.memory", "9728"),
                    Has("gpu.multiprocessors", "14"), Has("mig-disabled.count", "0")));
}

TEST_F(LabelsTest, SharingIsSeenInProductReplicasAndStrategy) {
  Share(config::SharingStrategy::kMps);
  EXPECT_THAT(Made(TestGpus(2)),
              AllOf(Has("gpu.product", "NVIDIA-A100-SXM4-40GB-SHARED"), Has("gpu.replicas", "4"),
                    Has("gpu.sharing-strategy", "mps"), Has("mps.capable", "true")));
  Share(config::SharingStrategy::kTimeSlicing, "nvidia.com/gpu.shared");
  EXPECT_THAT(Made(TestGpus(2)),
              AllOf(Has("gpu.product", "NVIDIA-A100-SXM4-40GB"), Has("gpu.replicas", "4"),
                    Has("gpu.sharing-strategy", "time-slicing"), Has("mps.capable", "false")));
}

TEST_F(LabelsTest, ModeNeedsOnePciClass) {
  auto machine = TestGpus(2);
  EXPECT_THAT(Made(machine), Has("gpu.mode", "unknown"));
  const std::string config(256, '\0');
  host_.pci_devices = {{"0000:00:00.0", 0x030200, config}, {"0000:01:00.0", 0x030200, config}};
  EXPECT_THAT(Made(machine), AllOf(Has("gpu.mode", "compute"), Has("vgpu.present", "false")));
  host_.pci_devices[1].pci_class = 0x030000;
  EXPECT_THAT(Made(machine), Has("gpu.mode", "unknown"));
  host_.pci_devices[0].pci_class = 0x030000;
  EXPECT_THAT(Made(machine), Has("gpu.mode", "graphics"));
  host_.pci_devices[1].address = "";  // it has fallen off the bus
  EXPECT_THAT(Made(machine), Has("gpu.mode", "unknown"));
  machine.gpus[1].present = false;
  EXPECT_THAT(Made(machine), Has("gpu.mode", "graphics"));
  host_.pci_devices[0].config.resize(64);  // without privileges
  EXPECT_THAT(Made(machine), Not(Contains(Key("nvidia.com/vgpu.present"))));
}

TEST_F(LabelsTest, CliqueIsThatOfAllAttachedGpus) {
  auto machine = TestGpus(3);
  nvml::Fabric fabric{.state = nvml::FabricState::kCompleted, .clique = 7};
  machine.gpus[0].fabric = fabric;  // without a cluster
  for (unsigned char i = 0; i < 16; ++i) fabric.cluster_uuid.at(i) = i;
  machine.gpus[1].fabric = fabric;
  EXPECT_THAT(Made(machine), Has("gpu.clique", "00010203-0405-0607-0809-0a0b0c0d0e0f.7"));
  fabric.clique = 8;
  machine.gpus[2].fabric = fabric;
  EXPECT_THAT(Made(machine), Not(Contains(Key("nvidia.com/gpu.clique"))));
}

}  // namespace
}  // namespace ndp::labels
