#include "health/probe.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "health/advice.h"
#include "testing/fake_driver.h"

namespace ndp::health {
namespace {
using ::testing::ElementsAre;
using ::testing::Field;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;
using Checks = config::Health::Checks;

Judgement JudgeSample(const nvml::HealthSample& sample, const ProbeContext& context = {},
                      const Checks& checks = {}) {
  return Judge({.uuid = "GPU-a", .sample = sample}, checks, context);
}

std::vector<Check> Bad(const Judgement& judgement) {
  std::vector<Check> result;
  for (const Finding& finding : judgement.bad) result.push_back(finding.check);
  return result;
}

TEST(JudgeTest, WhatTheDriverDoesNotSupportPasses) {
  const Judgement judgement = JudgeSample({}, {.fabric_expected = true});
  EXPECT_THAT(judgement.bad, IsEmpty());
  EXPECT_THAT(judgement.warnings, IsEmpty());
  EXPECT_FALSE(judgement.lost);
}

TEST(JudgeTest, RowRemapFailureIsBadAndPendingIsAWarning) {
  const nvml::HealthSample failed{.remapped_rows = {{.pending = true, .failure = true}}};
  EXPECT_THAT(Bad(JudgeSample(failed)), ElementsAre(Check::kRowRemap));
  const nvml::HealthSample pending{.remapped_rows = {{.pending = true}}};
  EXPECT_THAT(JudgeSample(pending).bad, IsEmpty());
  EXPECT_THAT(JudgeSample(pending).warnings,
              ElementsAre(Field(&Finding::message, HasSubstr("row remapping is pending"))));
  EXPECT_THAT(JudgeSample(failed, {}, {.row_remap = false}).bad, IsEmpty());
}

TEST(JudgeTest, PendingPageRetirementIsBadOnlyByOptionAndAfterADoubleBitError) {
  nvml::HealthSample sample{.retired_pages_pending = true, .volatile_uncorrected_ecc = 1};
  EXPECT_THAT(JudgeSample(sample).bad, IsEmpty());
  EXPECT_THAT(JudgeSample(sample).warnings, SizeIs(1));
  const Checks on{.retired_pages = true};
  EXPECT_THAT(Bad(JudgeSample(sample, {}, on)), ElementsAre(Check::kRetiredPages));
  sample.volatile_uncorrected_ecc = 0;
  EXPECT_THAT(JudgeSample(sample, {}, on).bad, IsEmpty());
}

TEST(JudgeTest, TemperatureCountsAgainstAnAbsoluteThresholdOnly) {
  const auto bad = [](unsigned temperature, unsigned threshold) {
    return !JudgeSample({.temperature = temperature, .temperature_shutdown = threshold})
                .bad.empty();
  };
  EXPECT_TRUE(bad(92, 92));
  EXPECT_FALSE(bad(91, 92));
  EXPECT_FALSE(bad(99, 0));
  EXPECT_FALSE(bad(99, 60)) << "a margin, not a threshold";
  EXPECT_TRUE(bad(99, 61));
  EXPECT_THAT(JudgeSample({.temperature = 99}).bad, IsEmpty());
}

TEST(JudgeTest, HighTemperatureEndsFiveDegreesLower) {
  const auto bad = [](unsigned temperature) {
    return !JudgeSample({.temperature = temperature, .temperature_shutdown = 92},
                        {.temperature_high = true})
                .bad.empty();
  };
  EXPECT_TRUE(bad(91));
  EXPECT_TRUE(bad(88));
  EXPECT_FALSE(bad(87));
}

TEST(JudgeTest, TheFabricMustBeCompletedIfItIsExpected) {
  const auto with = [](nvml::FabricState state, bool expected) {
    return Bad(
        JudgeSample({.fabric = nvml::Fabric{.state = state}}, {.fabric_expected = expected}));
  };
  EXPECT_THAT(with(nvml::FabricState::kInProgress, true), ElementsAre(Check::kFabric));
  EXPECT_THAT(with(nvml::FabricState::kNotStarted, true), ElementsAre(Check::kFabric));
  EXPECT_THAT(with(nvml::FabricState::kInProgress, false), ElementsAre(Check::kFabric));
  EXPECT_THAT(with(nvml::FabricState::kNotStarted, false), IsEmpty());
  EXPECT_THAT(with(nvml::FabricState::kCompleted, true), IsEmpty());
  EXPECT_THAT(with(nvml::FabricState::kNotSupported, true), IsEmpty());
}

TEST(JudgeTest, LostAndResetRequiredNeedAReset) {
  for (int status : {nvml::kGpuIsLost, nvml::kResetRequired}) {
    const nvml::Failure failure{.status = status, .call = "nvmlX", .text = "bad"};
    EXPECT_TRUE(Judge({.failure = failure}, {}, {}).lost) << status;
    const Judgement beside = JudgeSample({.failures = {failure}});
    EXPECT_TRUE(beside.lost) << status;
    EXPECT_THAT(beside.bad, IsEmpty());
  }
}

TEST(JudgeTest, AnotherErrorIsAProblem) {
  const nvml::Failure unknown{.status = nvml::kUnknown, .call = "nvmlX", .text = "unknown"};
  EXPECT_THAT(Bad(Judge({.failure = unknown}, {}, {})), ElementsAre(Check::kAnswers));
}

TEST(JudgeTest, TwoQueriesOrTheTemperatureMustFailWithAnErrorOfTheGpu) {
  const auto failing = [](int status, std::initializer_list<const char*> calls) {
    nvml::HealthSample sample;
    for (const char* call : calls) sample.failures.push_back({.status = status, .call = call});
    return sample;
  };
  EXPECT_THAT(Bad(JudgeSample(failing(nvml::kUnknown, {"nvmlDeviceGetPowerUsage"}))), IsEmpty());
  EXPECT_THAT(Bad(JudgeSample(failing(nvml::kUnknown, {"nvmlDeviceGetTemperature"}))), SizeIs(1));
  for (const int status : {nvml::kNotSupported, nvml::kNoPermission, nvml::kInvalidArgument,
                           nvml::kCorruptedInforom, nvml::kDriverNotLoaded, nvml::kDeprecated}) {
    EXPECT_THAT(Bad(JudgeSample(failing(status, {"a", "b"}))), IsEmpty()) << status;
  }
  const nvml::HealthSample two = failing(nvml::kTimeout, {"a", "b"});
  EXPECT_THAT(Bad(JudgeSample(two)), ElementsAre(Check::kAnswers));
  EXPECT_EQ(BadSamplesNeeded(Check::kAnswers, {.sample = two}), 3);
  EXPECT_THAT(Bad(JudgeSample(two, {}, {.lost = false})), IsEmpty());
  EXPECT_THAT(Bad(JudgeSample(two, {.blame_gpu = false})), IsEmpty());
  EXPECT_THAT(JudgeSample(two, {.blame_gpu = false}).warnings, SizeIs(1));
}

TEST(JudgeTest, ADriverThatIsGoneIsNotAProblemOfTheGpu) {
  const nvml::Failure gone{.status = nvml::kUninitialized, .call = "nvmlX", .text = "no session"};
  const Judgement judgement = Judge({.failure = gone}, {}, {});
  EXPECT_THAT(judgement.bad, IsEmpty());
  EXPECT_FALSE(judgement.lost);
}

TEST(CheckTest, NeedsSeveralBadSamples) {
  EXPECT_EQ(BadSamplesNeeded(Check::kRowRemap, {.failure = nvml::Failure()}), 1);
  EXPECT_EQ(BadSamplesNeeded(Check::kTemperature, {.failure = nvml::Failure()}), 2);
  EXPECT_EQ(BadSamplesNeeded(Check::kAnswers, {.failure = nvml::Failure()}), 2);
  EXPECT_EQ(BadSamplesNeeded(Check::kRetiredPages, {.failure = nvml::Failure()}), 2);
  EXPECT_EQ(BadSamplesNeeded(Check::kFabric, {.failure = nvml::Failure()}), 3);
}

TEST(RecoveryActionTest, EveryValueHasATextAndANextStep) {
  for (int action = 1; action <= 8; ++action) {
    EXPECT_THAT(RecoveryActionText(action), HasSubstr(std::to_string(action)));
    EXPECT_FALSE(
        AdviceFor({.condition = {.reason = Reason::kRecoveryAction}, .code = action}, "GPU-a")
            .next_step.empty());
  }
  EXPECT_EQ(RecoveryActionText(1), "1: GPU reset");
  EXPECT_EQ(RecoveryActionText(42), "42: unknown");
}

TEST(JudgeTest, AFailedRegistrationIsOnlyAWarningIfTheNodeHasNoFabric) {
  const struct {
    int status;
    bool expected, bad;
  } rows[] = {{nvml::kNotSupported, false, false},
              {nvml::kNotSupported, true, true},
              {nvml::kUnknown, false, true}};
  for (const auto& row : rows) {
    const nvml::Fabric fabric{.state = nvml::FabricState::kCompleted, .status = row.status};
    const Judgement judgement = JudgeSample({.fabric = fabric}, {.fabric_expected = row.expected});
    EXPECT_THAT(row.bad ? judgement.bad : judgement.warnings, SizeIs(1)) << &row - rows;
    EXPECT_THAT(JudgeSample({.fabric = fabric}, {}, {.fabric = false}).bad, IsEmpty());
  }
}

TEST(ProbeTest, OnlyAFailedSampleOrALostGpuFailsTheWholeProbe) {
  const struct {
    const char* call;
    int status;
    bool fails;
    std::size_t failed_queries;
  } rows[] = {{"UsedMemory", nvml::kNotSupported, false, 0},
              {"UsedMemory", nvml::kNoPermission, false, 1},
              {"UsedMemory", nvml::kGpuIsLost, true, 0},
              {"Sample", nvml::kNotSupported, false, 0},
              {"Sample", nvml::kGpuIsLost, true, 0}};
  for (const auto& row : rows) {
    SCOPED_TRACE(testing::Message() << row.call << " " << row.status);
    FakeMachine machine;
    machine.AddGpu("GPU-a", "0000:01:00.0").status_of[row.call] = row.status;
    const ProbeResult result = Probe(*machine.Open().value(), "0000:01:00.0");
    EXPECT_EQ(result.failure.has_value(), row.fails);
    EXPECT_THAT(result.sample.failures, SizeIs(row.failed_queries));
  }
}

}  // namespace
}  // namespace ndp::health
