#include "selftest/active_rules.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <vector>

namespace ndp::selftest {
namespace {

TEST(ActiveRules, TheMajorityNamesTheMultiprocessorsThatDiffer) {
  const std::vector<BlockAnswer> answers = {{4, "x"}, {0, "a"}, {1, "a"}, {4, "a"}, {2, "y"}};
  const BlockVote vote = VoteOf(answers);
  EXPECT_EQ(vote.majority, "a");
  EXPECT_THAT(vote.dissenters, testing::ElementsAre(2U, 4U));
}

TEST(ActiveRules, ATieBlamesNoMultiprocessor) {
  const std::vector<BlockAnswer> answers = {{0, "a"}, {0, "a"}, {1, "b"}, {1, "b"}};
  const BlockVote vote = VoteOf(answers);
  EXPECT_FALSE(vote.majority);
  EXPECT_TRUE(vote.dissenters.empty());
}

TEST(ActiveRules, ASlowGpuGetsFewerRounds) {
  EXPECT_EQ(LongRounds(0.0001), 20'000U);
  EXPECT_NEAR(LongRounds(0.01), 1000, 1);
  EXPECT_EQ(LongRounds(0.3), kShortRounds);
}

TEST(ActiveRules, ASpeedIsSlowOnlyIfItIsJudged) {
  EXPECT_FALSE(IsSlow({.measured = 60, .peak = 500, .expected = 100}));
  EXPECT_TRUE(IsSlow({.measured = 59.9, .peak = 100, .expected = 100}));
  EXPECT_FALSE(IsSlow({.measured = 1, .peak = 100}));
}

}  // namespace
}  // namespace ndp::selftest
