#include "health/session_renewal.h"

#include <gtest/gtest.h>

namespace ndp::health {
namespace {
using namespace std::chrono_literals;

class SessionRenewalTest : public testing::Test {
 protected:
  static constexpr LackingGpu kMayReturn = LackingGpu::kMayReturn;

  // -1 if no retry is planned.
  std::int64_t SecondsLeft(const SessionRenewal::Facts& facts = {.lacking = kMayReturn}) {
    const auto due = renewal_.Update(facts, now_);
    return due ? (*due - now_) / 1s : -1;
  }

  MonoTime now_{1h};
  SessionRenewal renewal_;
};

TEST_F(SessionRenewalTest, PausesDoubleUpToAnHourUntilNoGpuIsLacking) {
  for (const int pause : {10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600}) {
    EXPECT_EQ(SecondsLeft(), pause);
    now_ += pause * 1s;
    renewal_.OnRenewed();
    EXPECT_EQ(SecondsLeft({.session_open = false}), -1);
    EXPECT_EQ(SecondsLeft({.scan_runs = true}), -1);
  }
  EXPECT_EQ(SecondsLeft({}), -1);
  EXPECT_EQ(SecondsLeft(), 10);
  EXPECT_EQ(SecondsLeft({.lacking = kMayReturn, .shortest_pause = 60s}), 60);
}

TEST_F(SessionRenewalTest, AScanDelaysTheRetryOnlyUntilItEnds) {
  EXPECT_EQ(SecondsLeft(), 10);
  now_ += 10s;
  EXPECT_EQ(SecondsLeft({.lacking = kMayReturn, .scan_runs = true}), -1);
  EXPECT_EQ(SecondsLeft(), 0);
}

TEST_F(SessionRenewalTest, OnlyASignOfChangeReopensForAGoneGpuOrASlowDriver) {
  for (const SessionRenewal::Facts& facts : {SessionRenewal::Facts{.lacking = LackingGpu::kGone},
                                             {.lacking = kMayReturn, .too_slow = true}}) {
    EXPECT_EQ(SecondsLeft(facts), -1);
    renewal_.OnSignOfChange();
    EXPECT_EQ(SecondsLeft(facts), 0);
    renewal_.OnRenewed();
    EXPECT_EQ(SecondsLeft(facts), -1);
  }
}

TEST_F(SessionRenewalTest, NothingReopensBesideAStalledGpu) {
  renewal_.OnSignOfChange();
  EXPECT_EQ(SecondsLeft({.lacking = kMayReturn, .would_stall = true}), -1);
  EXPECT_EQ(SecondsLeft(), 0);
}

}  // namespace
}  // namespace ndp::health
