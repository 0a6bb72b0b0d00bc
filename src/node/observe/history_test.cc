#include "observe/history.h"

#include <gtest/gtest.h>

#include <chrono>
#include <string>
#include <tuple>

namespace ndp::observe {
namespace {

WallTime Second(int second) { return WallTime(std::chrono::seconds(second)); }

report::ConditionReport Finding(int gpu, bool blocks) {
  report::ConditionReport condition;
  condition.target.gpu = "GPU-" + std::to_string(gpu);
  condition.reason = Reason::kTooHot;
  condition.blocks = blocks;
  return condition;
}

TEST(HistoryKeeperTest, KeepsTheFirstAndLastTimeOfARepeatedFault) {
  HistoryKeeper keeper(Second(1));
  const auto entry = [&keeper] {
    const report::HistoryEntry first = keeper.At(Second(99)).findings.at(0);
    return std::tuple(first.first, first.last, first.count, first.active);
  };
  keeper.OnConditions({Finding(0, true)}, Second(2));
  keeper.OnConditions({Finding(0, true), Finding(0, true)}, Second(3));
  EXPECT_EQ(entry(), std::tuple(Second(2), Second(99), 1U, true));
  keeper.OnConditions({}, Second(4));
  keeper.OnConditions({Finding(0, true)}, Second(5));
  keeper.OnConditions({Finding(0, false)}, Second(6));
  keeper.OnConditions({}, Second(7));
  EXPECT_EQ(entry(), std::tuple(Second(2), Second(6), 2U, false));
}

TEST(HistoryKeeperTest, IsBoundedAndWarningsDisplaceNoFault) {
  HistoryKeeper keeper(Second(0));
  for (int i = 0; i <= 200; ++i) {
    keeper.OnConditions({Finding(i, i == 0)}, Second(i));
    keeper.OnXid({.reason = Reason::Xid(48 + i), .blocks = i == 0, .count = 3}, Second(i));
  }
  keeper.OnConditions({}, Second(201));
  const report::ObserverHistory history = keeper.At(Second(202));
  ASSERT_EQ(history.findings.size(), 129U);
  ASSERT_EQ(history.xids.size(), 129U);
  EXPECT_EQ(history.findings[0].gpu, "GPU-0");
  EXPECT_EQ(history.findings[1].gpu, "GPU-73");
  EXPECT_EQ(history.xids[0].reason.name(), "Xid48");
  EXPECT_EQ(history.xids[0].count, 3U);
  EXPECT_EQ(history.dropped, 144U);
}

}  // namespace
}  // namespace ndp::observe
