#include "mps/spec.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "resources/build.h"
#include "testing/result_matchers.h"
#include "testing/test_machine.h"

namespace ndp::mps {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;
using testing::SizeIs;

class SpecTest : public testing::Test {
 protected:
  SpecTest() {
    settings_.sharing.strategy = config::SharingStrategy::kMps;
    settings_.sharing.fail_requests_greater_than_one = true;
    settings_.sharing.resources = {TestEntry(0, "nvidia.com/gpu", 4)};
  }
  std::vector<Spec> Specs(std::size_t missing = 0) {
    const auto resources = resources::Build(settings_, machine_, {});
    EXPECT_THAT(resources, IsOk());
    return SpecsOf(machine_, machine_.gpus.size() + missing, *resources);
  }

  config::Settings settings_;
  inventory::MachineState machine_ = TestGpus(2);
};

TEST_F(SpecTest, EachClientGetsItsPartOfTheGpu) {
  const auto specs = Specs();
  ASSERT_THAT(specs, SizeIs(1));
  EXPECT_TRUE(specs[0].volta);
  EXPECT_THAT(EnvironmentOf(specs[0], "/mps/nvidia.com/gpu"),
              ElementsAre("CUDA_MPS_PIPE_DIRECTORY=/mps/nvidia.com/gpu/pipe",
                          "CUDA_MPS_LOG_DIRECTORY=/mps/nvidia.com/gpu/log",
                          "CUDA_DEVICE_ORDER=PCI_BUS_ID", "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=25",
                          "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=10240M,1=10240M"));
}

TEST_F(SpecTest, TheDaemonListsItsGpusIfTheNodeHasAnother) {
  const auto lists_both = testing::Contains("CUDA_VISIBLE_DEVICES=GPU-0,GPU-1");
  const Spec alone = Specs().at(0);
  EXPECT_THAT(EnvironmentOf(Specs(/*missing=*/1).at(0), ""), lists_both);
  machine_.unlisted = {"0000:99:00.0"};
  EXPECT_THAT(EnvironmentOf(Specs().at(0), ""), lists_both);
  machine_ = TestGpus(3);
  machine_.gpus[2].excluded = "excluded by the test";
  EXPECT_THAT(EnvironmentOf(Specs().at(0), ""), lists_both);
  EXPECT_FALSE(alone.HasGpusOf(Specs().at(0))) << "its next server would take the third GPU";
}

TEST_F(SpecTest, SeveralSharesForAContainerNeedAHigherLimitInTheDaemon) {
  machine_ = TestGpus(1);
  machine_.gpus[0].compute_capability = {6, 1};
  settings_.sharing.fail_requests_greater_than_one = false;
  const auto specs = Specs();
  ASSERT_THAT(specs, SizeIs(1));
  EXPECT_EQ(specs[0].percent, 100);
  EXPECT_EQ(specs[0].gpus[0].memory_mib, 40960U);
  EXPECT_FALSE(specs[0].volta);
}

TEST_F(SpecTest, WhatMpsDoesNotShareHasNoDaemon) {
  settings_.sharing.strategy = config::SharingStrategy::kTimeSlicing;
  EXPECT_THAT(Specs(), IsEmpty());
}

}  // namespace
}  // namespace ndp::mps
