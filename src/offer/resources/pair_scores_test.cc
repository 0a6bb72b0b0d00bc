#include "resources/pair_scores.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/test_machine.h"

namespace ndp::resources {
namespace {

TEST(PairScoresTest, PciePartPlusOneHundredPerNvLink) {
  EXPECT_EQ(PairScore(0, 0), 60);
  EXPECT_EQ(PairScore(10, 0), 50);
  EXPECT_EQ(PairScore(20, 0), 40);
  EXPECT_EQ(PairScore(30, 0), 30);
  EXPECT_EQ(PairScore(40, 0), 20);
  EXPECT_EQ(PairScore(50, 0), 10);
  EXPECT_EQ(PairScore(50, 2), 210);
  EXPECT_EQ(PairScore(40, 36), 3620);
}

TEST(PairScoresTest, UnknownTopologyLevelCountsAsAcross) { EXPECT_EQ(PairScore(35, 1), 110); }

TEST(PairScoresTest, IsSymmetricAndZeroOnItself) {
  PairScores scores(3);
  scores.Set(2, 0, 110);
  EXPECT_EQ(scores.Score(0, 2), 110);
  EXPECT_EQ(scores.Score(2, 0), 110);
  EXPECT_EQ(scores.Score(1, 1), 0);
  EXPECT_EQ(scores.Score(0, 1), kScoreAcross);
}

TEST(PairScoresTest, GpuThatIsNotReadYetIsAcrossFromAll) {
  const PairScores scores(2);
  EXPECT_EQ(scores.Score(0, 5), kScoreAcross);
  EXPECT_EQ(scores.Score(5, 5), 0);
  EXPECT_FALSE(scores.SameNumaNode(0, 5));
}

TEST(PairScoresTest, UnknownNumaNodesAreNotTheSame) {
  PairScores scores(4);
  scores.SetNumaNode(0, 0);
  scores.SetNumaNode(1, 0);
  EXPECT_TRUE(scores.SameNumaNode(0, 1));
  EXPECT_FALSE(scores.SameNumaNode(2, 3));
}

TEST(PairScoresTest, PartKeepsScoresUnderNewNumbers) {
  PairScores scores(4);
  scores.Set(1, 3, 410);
  const std::vector<int> gpus = {3, 0, 1};
  const PairScores part = scores.Of(gpus);
  EXPECT_EQ(part.gpus(), 3);
  EXPECT_EQ(part.Score(0, 2), 410);
  EXPECT_EQ(part.Score(0, 1), kScoreAcross);
}

TEST(ScoresOfTest, NumaNodesAloneUntilLinksAreRead) {
  const PairScores scores = ScoresOf(TestGpus(6));
  EXPECT_EQ(scores.Score(0, 3), 20);
  EXPECT_EQ(scores.Score(3, 4), kScoreAcross);
  EXPECT_TRUE(scores.SameNumaNode(4, 5));
}

TEST(ScoresOfTest, LinksByUuidIfTheyAreKnown) {
  auto machine = TestGpus(3);
  inventory::Links links;
  links.pairs[{"GPU-0", "GPU-2"}] = {.ancestor = 30, .nvlinks = 12};
  links.pairs[{"GPU-2", "GPU-0"}] = {.ancestor = 30, .nvlinks = 12};
  machine.links = std::make_shared<const inventory::Links>(links);
  const PairScores scores = ScoresOf(machine);
  EXPECT_EQ(scores.Score(0, 2), 1230);
  EXPECT_EQ(scores.Score(2, 0), 1230);
  EXPECT_EQ(scores.Score(0, 1), 20);
}

}  // namespace
}  // namespace ndp::resources
