#include "resources/best_group.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <functional>
#include <random>
#include <set>
#include <tuple>

namespace ndp::resources {
namespace {

using ::testing::ElementsAre;

PairScores RandomScores(int gpus, int most, std::mt19937& random) {
  PairScores scores(gpus);
  std::uniform_int_distribution<int> score(0, most);
  for (int a = 0; a < gpus; ++a) {
    for (int b = 0; b < a; ++b) scores.Set(a, b, 10 * score(random));
  }
  return scores;
}

std::vector<int> Members(unsigned mask) {
  std::vector<int> gpus;
  for (int gpu = 0; mask >> gpu != 0; ++gpu) {
    if ((mask >> gpu & 1) != 0) gpus.push_back(gpu);
  }
  return gpus;
}

int SetScore(const PairScores& scores, const std::vector<int>& gpus) {
  int sum = 0;
  for (const int a : gpus) {
    for (const int b : gpus) sum += a < b ? scores.Score(a, b) : 0;
  }
  return sum;
}

// `islands` of `width` GPUs each; members of one island are `islands` apart.
PairScores Islands(int islands, int width) {
  PairScores scores(islands * width);
  for (int a = 0; a < scores.gpus(); ++a) {
    for (int b = 0; b < a; ++b) scores.Set(a, b, a % islands == b % islands ? 1210 : 10);
  }
  return scores;
}

// How many GPUs of whole free NUMA nodes are no longer in one if the group is taken.
int NumaLoss(const std::vector<FreeGpu>& gpus, const std::vector<int>& group) {
  std::set<std::pair<int, int>> nodes;
  for (const int gpu : group) {
    const FreeGpu& taken = gpus[static_cast<std::size_t>(gpu)];
    nodes.emplace(taken.numa_node, taken.whole_node);
  }
  int loss = 0;
  for (const auto& [node, size] : nodes) loss += size;
  return loss;
}

// The rule word by word: looks at every split of the GPUs `among` into full groups and at most one
// smaller one, and keeps for every must-include set the best group that contains it.
class Oracle {
 public:
  Oracle(const PairScores& scores, int size, std::vector<int> among, std::vector<FreeGpu> gpus)
      : scores_(scores),
        size_(size),
        among_(std::move(among)),
        gpus_(std::move(gpus)),
        best_(1U << scores.gpus()) {
    Deal(0);
  }

  // Empty if there is no such group.
  std::vector<int> Answer(unsigned required) const { return best_[required].group; }

 private:
  struct Best {
    std::tuple<int, int, int> rank;  // total of the split, score of the group, -NumaLoss
    std::vector<int> group;
  };

  // Puts the next GPU into each group there is, or opens one.
  void Deal(std::size_t next) {
    if (next == among_.size()) return Judge();
    const int gpu = among_[next];
    for (std::size_t i = 0; i < groups_.size(); ++i) {
      if (static_cast<int>(groups_[i].size()) == size_) continue;
      groups_[i].push_back(gpu);
      Deal(next + 1);
      groups_[i].pop_back();
    }
    if (std::ssize(groups_) == (std::ssize(among_) + size_ - 1) / size_) return;
    groups_.push_back({gpu});
    Deal(next + 1);
    groups_.pop_back();
  }

  void Judge() {
    int total = 0;
    int small = 0;
    for (const auto& group : groups_) {
      total += SetScore(scores_, group);
      small += static_cast<int>(group.size()) < size_ ? 1 : 0;
    }
    if (small > 1) return;
    for (const auto& group : groups_) {
      if (static_cast<int>(group.size()) < size_) continue;
      unsigned mask = 0;
      for (const int gpu : group) mask |= 1U << gpu;
      const std::tuple rank(total, SetScore(scores_, group), -NumaLoss(gpus_, group));
      for (unsigned required = mask;; required = (required - 1) & mask) {
        Best& best = best_[required];
        if (best.group.empty() || rank > best.rank || (rank == best.rank && group < best.group)) {
          best = {rank, group};
        }
        if (required == 0) break;
      }
    }
  }

  const PairScores& scores_;
  int size_;
  std::vector<int> among_;
  std::vector<FreeGpu> gpus_;
  std::vector<std::vector<int>> groups_;
  std::vector<Best> best_;  // by must-include set
};

TEST(BestGroupTest, EqualsTheBestOfAllSplitsForEverySizeAndMustInclude) {
  std::mt19937 random(20240);
  for (int gpus = 3; gpus <= 8; ++gpus) {
    // Few different scores make ties, many make none.
    for (const int most : {1, 2, 6, 1000}) {
      const PairScores scores = RandomScores(gpus, most, random);
      for (int size = 2; size < gpus; ++size) {
        const Oracle oracle(scores, size, Members((1U << gpus) - 1),
                            std::vector<FreeGpu>(static_cast<std::size_t>(gpus)));
        for (unsigned mask = 0; mask < (1U << gpus); ++mask) {
          const std::vector<int> required = Members(mask);
          if (static_cast<int>(required.size()) > size) continue;
          ASSERT_EQ(BestGroup(scores, required, size), oracle.Answer(mask))
              << gpus << " GPUs, size " << size << ", must include mask " << mask
              << ", scores up to " << most;
        }
      }
    }
  }
}

// NUMA node 2 has a GPU in use; the others are whole.
std::vector<FreeGpu> RandomGpus(int count, unsigned models, std::mt19937& random) {
  std::vector<FreeGpu> gpus(static_cast<std::size_t>(count));
  for (FreeGpu& gpu : gpus) {
    gpu = {.model = static_cast<int>(random() % models),
           .numa_node = static_cast<int>(random() % 3)};
  }
  for (FreeGpu& gpu : gpus) {
    if (gpu.numa_node == 2) continue;
    gpu.whole_node = static_cast<int>(std::ranges::count(gpus, gpu.numa_node, &FreeGpu::numa_node));
  }
  return gpus;
}

TEST(BestGroupTest, EqualsBruteForceWithModelsAndNumaNodes) {
  std::mt19937 random(37);
  for (int round = 0; round < 54; ++round) {
    const int count = 3 + round % 6;
    const auto models = static_cast<unsigned>(1 + round / 6 % 3);
    const PairScores scores = RandomScores(count, round / 18, random);
    const std::vector<FreeGpu> gpus = RandomGpus(count, models, random);
    const std::vector<int> all = Members((1U << count) - 1);
    for (int size = 2; size < count; ++size) {
      const Oracle of_all(scores, size, all, gpus);
      std::vector<Oracle> of_models;
      for (int model = 0; model < 3; ++model) {
        std::vector<int> among = all;
        std::erase_if(among,
                      [&](int gpu) { return gpus[static_cast<std::size_t>(gpu)].model != model; });
        of_models.emplace_back(scores, size, among, gpus);
      }
      for (unsigned mask = 0; mask < (1U << count); ++mask) {
        if (std::ssize(Members(mask)) > size) continue;
        std::set<std::tuple<int, int, std::vector<int>>> pure;
        for (const Oracle& oracle : of_models) {
          const std::vector<int> group = oracle.Answer(mask);
          if (!group.empty()) pure.emplace(-SetScore(scores, group), NumaLoss(gpus, group), group);
        }
        ASSERT_EQ(BestGroup(scores, Members(mask), size, gpus),
                  pure.empty() ? of_all.Answer(mask) : std::get<2>(*pure.begin()))
            << "round " << round << ", size " << size << ", must include mask " << mask;
      }
    }
  }
}

TEST(BestGroupTest, OneGpuAndTheGreedyChoiceLeaveWholeNumaNodesToo) {
  std::vector<FreeGpu> gpus(20, {.numa_node = 0, .whole_node = 17});
  gpus[5] = gpus[17] = gpus[19] = {.numa_node = 1};
  EXPECT_THAT(BestGroup(PairScores(20), {}, 1, gpus), ElementsAre(5));
  EXPECT_THAT(BestGroup(PairScores(20), {}, 3, gpus), ElementsAre(5, 17, 19));
}

// The two sizes that need no search: one GPU, of those allowed the one that is linked to the others
// the least; and all of them.
TEST(BestGroupTest, EqualsTheRuleForSizeOneAndForAll) {
  std::mt19937 random(77);
  for (int gpus = 1; gpus <= 8; ++gpus) {
    for (const int most : {1, 2, 6, 1000}) {
      const PairScores scores = RandomScores(gpus, most, random);
      const std::vector<int> all = Members((1U << gpus) - 1);
      for (unsigned mask = 0; mask < (1U << gpus); ++mask) {
        const std::vector<int> required = Members(mask);
        EXPECT_EQ(BestGroup(scores, required, gpus), all);
        if (required.size() > 1) continue;
        int best = -1;
        int best_cost = 0;
        for (const int gpu : required.empty() ? all : required) {
          int cost = 0;
          for (const int other : all) cost += other == gpu ? 0 : scores.Score(gpu, other);
          if (best < 0 || cost < best_cost) {
            best = gpu;
            best_cost = cost;
          }
        }
        EXPECT_THAT(BestGroup(scores, required, 1), ElementsAre(best)) << mask;
      }
    }
  }
}

TEST(BestGroupTest, BestTotalWinsOverBestSet) {
  // 0-1 is the best pair, but taking it leaves the weak 2-3.
  PairScores scores(4);
  scores.Set(0, 1, 300);
  scores.Set(0, 2, 200);
  scores.Set(1, 3, 250);
  EXPECT_THAT(BestGroup(scores, {}, 2), ElementsAre(1, 3));
}

TEST(BestGroupTest, LeftOverGroupCountsButIsNeverTheAnswer) {
  // The triple 0,1,2 is strong; of five GPUs groups of three leave two over.
  PairScores scores(5);
  for (const auto& [a, b] : {std::pair(0, 1), std::pair(0, 2), std::pair(1, 2)}) {
    scores.Set(a, b, 100);
  }
  EXPECT_THAT(BestGroup(scores, {}, 3), ElementsAre(0, 1, 2));
  const std::vector<int> required = {3, 4};
  EXPECT_THAT(BestGroup(scores, required, 3), ElementsAre(0, 3, 4));
}

TEST(BestGroupTest, SizeOneLeavesGoodPairsWhole) {
  PairScores scores(5);
  scores.Set(0, 1, 210);
  scores.Set(3, 4, 210);
  EXPECT_THAT(BestGroup(scores, {}, 1), ElementsAre(2));
  const std::vector<int> required = {3};
  EXPECT_THAT(BestGroup(scores, required, 1), ElementsAre(3));
}

TEST(BestGroupTest, UniformFabricTakesTheLowestNumbers) {
  const PairScores scores(16);
  EXPECT_THAT(BestGroup(scores, {}, 3), ElementsAre(0, 1, 2));
  const std::vector<int> required = {9, 4};
  EXPECT_THAT(BestGroup(scores, required, 3), ElementsAre(0, 4, 9));
}

TEST(BestGroupTest, SixteenGpusInIslandsGiveWholeIslands) {
  const PairScores scores = Islands(4, 4);
  EXPECT_THAT(BestGroup(scores, {}, 4), ElementsAre(0, 4, 8, 12));
  EXPECT_THAT(BestGroup(scores, {}, 8), ElementsAre(0, 1, 4, 5, 8, 9, 12, 13));
  const std::vector<int> required = {6};
  EXPECT_THAT(BestGroup(scores, required, 2), ElementsAre(2, 6));
}

TEST(BestGroupTest, MoreThanSixteenGpusGiveASetOfTheRequestedSizeWithAllThatIsRequired) {
  std::mt19937 random(7);
  for (const int gpus : {17, 24, 64}) {
    const PairScores scores = RandomScores(gpus, 4, random);
    for (int size = 2; size <= gpus; size += 1 + size / 4) {
      for (const std::vector<int>& required :
           {std::vector<int>{}, {0}, {gpus - 1}, {gpus - 1, gpus / 2}}) {
        const std::vector<int> group = BestGroup(scores, required, size);
        ASSERT_EQ(group.size(), static_cast<std::size_t>(size));
        EXPECT_TRUE(std::ranges::is_sorted(group, std::less_equal()));
        EXPECT_GE(group.front(), 0);
        EXPECT_LT(group.back(), gpus);
        for (const int gpu : required) EXPECT_TRUE(std::ranges::binary_search(group, gpu));
      }
    }
  }
}

TEST(BestGroupTest, FindsWholeIslandsAmongSixtyFourGpus) {
  const PairScores scores = Islands(8, 8);
  EXPECT_THAT(BestGroup(scores, {}, 8), ElementsAre(0, 8, 16, 24, 32, 40, 48, 56));
  const std::vector<int> required = {11};
  EXPECT_THAT(BestGroup(scores, required, 8), ElementsAre(3, 11, 19, 27, 35, 43, 51, 59));
}

TEST(BestGroupTest, MoreThanSixteenGpusStartWithTheBestPair) {
  PairScores scores(20);
  EXPECT_THAT(BestGroup(scores, {}, 3), ElementsAre(0, 1, 2));
  scores.Set(7, 12, 300);
  scores.Set(3, 7, 200);
  EXPECT_THAT(BestGroup(scores, {}, 3), ElementsAre(3, 7, 12));
  EXPECT_THAT(BestGroup(scores, {}, 1), ElementsAre(0));
}

}  // namespace
}  // namespace ndp::resources
