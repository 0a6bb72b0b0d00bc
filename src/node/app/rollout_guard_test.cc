#include "app/rollout_guard.h"

#include <gtest/gtest.h>

#include <tuple>

namespace ndp::app {
namespace {

TEST(RolloutGuardTest, OnlyOwnFindingsOnAllGpusCount) {
  using enum Cause;
  const SystemClock clock;
  const ledger::Ledger ledger{.devices = {{{"r", "GPU-0"}, {}}, {{"r", "GPU-1"}, {}}}};
  const Condition first{.target = {.gpu = "GPU-0"}, .reason = Reason::kTooHot, .blocks = true};
  const std::tuple<Reason, Cause, bool> cases[] = {
      {Reason::kRowRemapFailed, kFault, true},     {Reason::kNotInFabric, kFault, true},
      {Reason::kDriverError, kFault, true},        {Reason::Xid(79), kFault, false},
      {Reason::kRecoveryAction, kFault, false},    {Reason::kGpuHangs, kFault, false},
      {Reason::kDriverUnavailable, kFault, false}, {Reason::kFenced, kOperator, false},
      {Reason::kHeldByPod, kTransition, false}};
  for (const auto& [reason, cause, counts] : cases) {
    for (const bool blocks : {false, true}) {
      Conditions conditions(clock, /*logs=*/false);
      conditions.Report(
          ConditionSource::kGpu,
          {first,
           {.target = {.gpu = "GPU-1"}, .reason = reason, .blocks = blocks, .cause = cause}});
      EXPECT_EQ(FaultOfAllGpus(ledger, conditions) != nullptr, counts && blocks) << reason;
      EXPECT_EQ(FaultOfAllGpus({}, conditions), nullptr);
    }
  }
}

TEST(RolloutGuardTest, AnAdvertisedGpuIsUsableUnlessBothInstancesFindItInMigMode) {
  report::NodeReport older;
  report::GpuReport& gpu = older.gpus.emplace_back();
  gpu.uuid = "GPU-0";
  gpu.availability = report::Availability::kNone;
  EXPECT_FALSE(HasUsableGpu(older, {}));
  gpu.availability = report::Availability::kAll;
  EXPECT_TRUE(HasUsableGpu(older, {"GPU-0"})) << "the older instance advertises its MIG devices";

  Condition& mode = older.conditions.emplace_back();
  mode.reason = Reason::kMigModeIgnored;
  mode.target.gpu = "GPU-1";
  EXPECT_TRUE(HasUsableGpu(older, {"GPU-0"}));
  mode.target.gpu = "GPU-0";
  EXPECT_FALSE(HasUsableGpu(older, {"GPU-0"}));
  EXPECT_TRUE(HasUsableGpu(older, {})) << "both instances advertise a vGPU";
}

TEST(RolloutGuardTest, ALayoutThatWaitsForTheOlderInstanceDoesNotStopTheRollout) {
  const SystemClock clock;
  const ledger::Ledger ledger{.devices = {{{"r", "GPU-0"}, {}}}};
  Conditions conditions(clock, /*logs=*/false);
  conditions.Report(ConditionSource::kResources,
                    {{.reason = Reason::kMigModeIgnored, .blocks = true}});
  EXPECT_NE(FaultOfAllGpus(ledger, conditions), nullptr);
  conditions.Report(ConditionSource::kMaintenance, {{.reason = Reason::kMigChangePending}});
  EXPECT_EQ(FaultOfAllGpus(ledger, conditions), nullptr);
}

}  // namespace
}  // namespace ndp::app
