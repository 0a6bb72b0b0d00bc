#include "dra/gate_step.h"

#include <gtest/gtest.h>

#include <chrono>
#include <optional>

namespace ndp::dra {
namespace {

// A node whose kubelet has never had GPUs, and that has just chosen DRA.
class GateStepTest : public ::testing::Test {
 protected:
  static constexpr Duration kMoment = std::chrono::milliseconds(1);

  bool IsOpenAfter(Duration time) {
    now_ += time;
    open_ = steps_
                .Next({.now = now_,
                       .chosen = chosen_,
                       .open = open_,
                       .kubelet_knows_gpus = [this] { return kubelet_knows_gpus_; },
                       .others_run = [this] { return others_run_; },
                       .withheld = [this](MonoTime) { return withheld_; }})
                .open;
    return open_;
  }

  GateSteps steps_;
  MonoTime now_{std::chrono::hours(1)};
  std::optional<config::Api> chosen_ = config::Api::kDra;
  std::optional<MonoTime> withheld_ = now_;
  bool open_ = false, kubelet_knows_gpus_ = false, others_run_ = false;
};

TEST_F(GateStepTest, ANewNodeTakesClaimsAtOnce) { EXPECT_TRUE(IsOpenAfter({})); }

TEST_F(GateStepTest, ClaimsWaitForAnotherPluginAndThenForItsLastPods) {
  others_run_ = true;
  EXPECT_FALSE(IsOpenAfter({}));
  EXPECT_FALSE(IsOpenAfter(std::chrono::hours(1)));
  others_run_ = false;
  EXPECT_FALSE(IsOpenAfter(std::chrono::hours(1)));
  EXPECT_FALSE(IsOpenAfter(kPodsInFlight - kMoment));
  EXPECT_TRUE(IsOpenAfter(kMoment));
}

TEST_F(GateStepTest, ClaimsWaitForThePodsOfAnEarlierDevicePluginAtEachAttempt) {
  kubelet_knows_gpus_ = true;
  EXPECT_FALSE(IsOpenAfter({}));
  chosen_ = config::Api::kDevicePlugin;
  EXPECT_FALSE(IsOpenAfter(kPodsInFlight));
  chosen_ = config::Api::kDra;
  EXPECT_FALSE(IsOpenAfter({}));
  EXPECT_FALSE(IsOpenAfter(kPodsInFlight - kMoment));
  EXPECT_TRUE(IsOpenAfter(kMoment));
}

TEST_F(GateStepTest, ClaimsWaitUntilTheOwnDevicePluginHasWithheldItsDevices) {
  withheld_.reset();
  EXPECT_FALSE(IsOpenAfter(std::chrono::hours(1)));
  withheld_ = now_ + kMoment;
  EXPECT_FALSE(IsOpenAfter({}));
  EXPECT_TRUE(IsOpenAfter(kMoment));
}

TEST_F(GateStepTest, ANodeThatLeavesDraStillTakesClaimsInFlightAtEachAttempt) {
  open_ = true;
  chosen_ = config::Api::kDevicePlugin;
  EXPECT_TRUE(IsOpenAfter({}));
  chosen_ = config::Api::kDra;
  EXPECT_TRUE(IsOpenAfter(kPodsInFlight));
  chosen_ = config::Api::kDevicePlugin;
  EXPECT_TRUE(IsOpenAfter({}));
  EXPECT_TRUE(IsOpenAfter(kPodsInFlight - kMoment));
  EXPECT_FALSE(IsOpenAfter(kMoment));
}

TEST_F(GateStepTest, NothingChangesWhileTheApiIsUnknown) {
  chosen_.reset();
  for (const bool open : {false, true}) {
    open_ = open;
    EXPECT_EQ(IsOpenAfter({}), open);
    EXPECT_EQ(IsOpenAfter(std::chrono::hours(1)), open);
  }
}

}  // namespace
}  // namespace ndp::dra
