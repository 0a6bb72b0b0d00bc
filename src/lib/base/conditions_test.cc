#include "base/conditions.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include "testing/manual_clock.h"

namespace ndp {
namespace {

using testing::IsNull;
using testing::NotNull;

Condition Fault(std::string gpu, std::string_view reason) {
  return {.target = {.gpu = std::move(gpu)},
          .reason = Reason::Named(reason),
          .message = "m",
          .blocks = true};
}

class ConditionsTest : public testing::Test {
 protected:
  ManualClock clock_;
  Conditions conditions_{clock_};
};

TEST(Target, AnEmptyFieldMeansAny) {
  const Target mig{.resource = "r", .gpu = "a", .gpu_instance = 0, .compute_instance = 1};
  EXPECT_TRUE(Target{}.Overlaps(mig));
  EXPECT_TRUE((Target{.gpu = "a"}.Overlaps(mig)));
  EXPECT_TRUE((Target{.gpu = "a", .gpu_instance = 0}.Overlaps(mig)));
  EXPECT_TRUE((Target{.gpu = "a"}.Overlaps({.gpu = "a", .gpu_instance = 3})));
  EXPECT_FALSE((Target{.gpu = "b"}.Overlaps(mig)));
  EXPECT_FALSE((Target{.resource = "other"}.Overlaps(mig)));
  EXPECT_FALSE((Target{.gpu = "a", .gpu_instance = 2}.Overlaps(mig)));
}

TEST_F(ConditionsTest, TheFirstSourceIsTheReasonThatPeopleSee) {
  conditions_.Report(ConditionSource::kGpu, {Fault("a", "Later")});
  EXPECT_EQ(conditions_.Blocking({.gpu = "a"})->reason.name(), "Later");
  conditions_.Report(ConditionSource::kFence, {Fault("a", "Sooner")});
  EXPECT_EQ(conditions_.Blocking({.gpu = "a"})->reason.name(), "Sooner");
  EXPECT_THAT(conditions_.Blocking({.gpu = "b"}), IsNull());
}

TEST_F(ConditionsTest, AConditionThatIsNotReportedHasEnded) {
  conditions_.Report(ConditionSource::kFence, {Fault("a", "X"), Fault("b", "X")});
  conditions_.Report(ConditionSource::kFence, {Fault("b", "X")});
  EXPECT_THAT(conditions_.Blocking({.gpu = "a"}), IsNull());
  EXPECT_THAT(conditions_.Blocking({.gpu = "b"}), NotNull());
}

TEST_F(ConditionsTest, AWarningBlocksNothing) {
  Condition warning = Fault("a", "X");
  warning.blocks = false;
  conditions_.Report(ConditionSource::kFence, {warning});
  EXPECT_THAT(conditions_.Blocking({.gpu = "a"}), IsNull());
}

TEST_F(ConditionsTest, SinceIsWhenItWasFirstReported) {
  const WallTime start = clock_.Wall();
  conditions_.Report(ConditionSource::kFence, {Fault("a", "X")});
  clock_.Advance(std::chrono::seconds(5));
  conditions_.Report(ConditionSource::kFence, {Fault("a", "X"), Fault("b", "X")});
  EXPECT_EQ(conditions_.Blocking({.gpu = "a"})->since, start);
  EXPECT_EQ(conditions_.Blocking({.gpu = "b"})->since, clock_.Wall());
}

}  // namespace
}  // namespace ndp
