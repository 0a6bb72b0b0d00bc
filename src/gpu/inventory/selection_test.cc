#include "inventory/selection.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/test_machine.h"

namespace ndp::inventory {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

// Why each GPU is excluded.
std::vector<std::string> Excluded(const config::Devices& devices, MachineState machine) {
  ApplySelection(devices, machine);
  std::vector<std::string> reasons;
  for (const Gpu& gpu : machine.gpus) reasons.push_back(gpu.excluded);
  return reasons;
}

constexpr const char* kNotIncluded = "no selector of devices.include matches it";

TEST(SelectionTest, WithoutSelectorsNoGpuIsExcluded) {
  EXPECT_THAT(Excluded({}, TestGpus(3)), ElementsAre("", "", ""));
}

TEST(SelectionTest, ExcludeWinsOverIncludeAndTheReasonNamesTheSelector) {
  config::Devices devices;
  devices.include = {TestSelector(config::NamePattern{"*A100*"})};
  devices.exclude = {{.where = {"devices.exclude[0]", 7}, .conditions = {config::GpuIndex{1}}}};
  EXPECT_THAT(Excluded(devices, TestGpus(3)),
              ElementsAre("", "excluded by devices.exclude[0] (line 7): 1", ""));
}

TEST(SelectionTest, WhatNoIncludeMatchesIsExcluded) {
  config::Devices devices;
  devices.include = {TestSelector(config::DeviceUuid{"GPU-2"}),
                     TestSelector(config::PciBusId{"0000:00:00.0"})};
  EXPECT_THAT(Excluded(devices, TestGpus(3)), ElementsAre("", kNotIncluded, ""));
}

TEST(SelectionTest, AllConditionsOfASelectorMustHold) {
  config::Devices devices;
  devices.include = {
      {.where = {}, .conditions = {config::NamePattern{"*A100*"}, config::MinMemory{41ULL << 30}}}};
  MachineState machine = TestGpus(3);
  machine.gpus[1].memory_bytes = 80ULL << 30;
  machine.gpus[2].memory_bytes.reset();
  EXPECT_THAT(Excluded(devices, machine), ElementsAre(kNotIncluded, "", kNotIncluded));
}

// When GPU 0 goes, GPU 1 becomes GPU 0.
TEST(SelectionTest, AnIndexMeansTheGpuThatHadItAtFirst) {
  config::Devices devices;
  devices.exclude = {TestSelector(config::GpuIndex{1})};
  MachineState machine = TestGpus(2);
  machine.gpus[0].first_index = 1;
  machine.gpus[1].first_index = 2;
  EXPECT_THAT(Excluded(devices, machine), ElementsAre(HasSubstr("excluded by"), ""));
}

TEST(SelectionTest, ASelectorThatMatchesNothingNamesTheGpusThereAre) {
  config::Devices devices;
  devices.exclude = {{.where = {"devices.exclude[0]", 7}, .conditions = {config::GpuIndex{9}}}};
  EXPECT_THAT(UnusedSelectors(devices, TestGpus(2)),
              ElementsAre(AllOf(HasSubstr("devices.exclude[0] (line 7): 9 matches no GPU"),
                                HasSubstr("0 (GPU-0, 0000:00:00.0, NVIDIA A100-SXM4-40GB), 1 ("))));
  EXPECT_THAT(UnusedSelectors(devices, TestGpus(0)), IsEmpty());
}

}  // namespace
}  // namespace ndp::inventory
