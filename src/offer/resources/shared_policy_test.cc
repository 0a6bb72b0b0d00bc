#include "resources/shared_policy.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <array>
#include <numeric>
#include <optional>
#include <random>

namespace ndp::resources {
namespace {

using ::testing::ElementsAre;
using enum config::AllocationPolicy;

// One device per GPU, {total, available, required} each.
std::vector<SharedDevice> Gpus(std::initializer_list<std::array<int, 3>> loads) {
  std::vector<SharedDevice> devices;
  for (const auto& [total, available, required] : loads) {
    devices.push_back({static_cast<int>(devices.size()), total, available, required});
  }
  return devices;
}

// Two GPUs of `each` MIG devices, unshared; `taken` of the first GPU's are in use.
std::vector<SharedDevice> TwoParents(int each, int taken) {
  std::vector<SharedDevice> devices;
  for (int gpu = 0; gpu < 2; ++gpu) {
    for (int i = 0; i < each; ++i) {
      devices.push_back({.gpu = gpu, .total = 1, .available = gpu == 0 && i < taken ? 0 : 1});
    }
  }
  return devices;
}

TEST(SharedPolicyTest, DistributedTakesFromTheLeastAllocated) {
  EXPECT_THAT(Share(Gpus({{4, 1, 0}, {4, 3, 0}, {4, 2, 0}}), {}, kDistributed, 1),
              ElementsAre(0, 1, 0));
  EXPECT_THAT(Share(Gpus({{4, 1, 0}, {4, 3, 0}, {4, 2, 0}}), {}, kDistributed, 3),
              ElementsAre(0, 2, 1));
}

TEST(SharedPolicyTest, DistributedPrefersAmongEquallyAllocatedTheOnePickedFromLeast) {
  // After one from GPU 1 both have two allocated: GPU 0 has given nothing yet.
  EXPECT_THAT(Share(Gpus({{4, 2, 0}, {4, 3, 0}}), {}, kDistributed, 2), ElementsAre(1, 1));
}

TEST(SharedPolicyTest, DistributedSpreadsOverAllAndStopsAtWhatIsFree) {
  EXPECT_THAT(Share(Gpus({{4, 4, 0}, {4, 4, 0}, {1, 1, 0}}), {}, kDistributed, 7),
              ElementsAre(3, 3, 1));
}

TEST(SharedPolicyTest, PackedTakesFromTheMostAllocatedThatHasAFreeOne) {
  EXPECT_THAT(Share(Gpus({{4, 4, 0}, {4, 0, 0}, {4, 2, 0}}), {}, kPacked, 1), ElementsAre(0, 0, 1));
  EXPECT_THAT(Share(Gpus({{4, 4, 0}, {4, 0, 0}, {4, 2, 0}}), {}, kPacked, 3), ElementsAre(1, 0, 2));
}

TEST(SharedPolicyTest, RequiredOnesCountAsPicked) {
  EXPECT_THAT(Share(Gpus({{4, 4, 2}, {4, 4, 0}}), {}, kDistributed, 4), ElementsAre(2, 2));
  EXPECT_THAT(Share(Gpus({{4, 4, 0}, {4, 4, 1}}), {}, kPacked, 3), ElementsAre(0, 3));
}

TEST(SharedPolicyTest, PackedFillsOneParentBeforeOpeningAnother) {
  EXPECT_THAT(Share(TwoParents(3, 0), {}, kPacked, 3), ElementsAre(1, 1, 1, 0, 0, 0));
  EXPECT_THAT(Share(TwoParents(3, 1), {}, kPacked, 3), ElementsAre(0, 1, 1, 1, 0, 0));
}

TEST(SharedPolicyTest, DistributedSpreadsOverParents) {
  EXPECT_THAT(Share(TwoParents(3, 0), {}, kDistributed, 3), ElementsAre(1, 1, 0, 1, 0, 0));
  EXPECT_THAT(Share(TwoParents(3, 2), {}, kDistributed, 2), ElementsAre(0, 0, 0, 1, 1, 0));
}

TEST(SharedPolicyTest, SpreadGivesARequestAsManyGpusAsPossible) {
  const auto uneven = Gpus({{8, 3, 0}, {8, 6, 0}});
  EXPECT_THAT(Share(uneven, {}, kDistributed, 2), ElementsAre(0, 2));
  EXPECT_THAT(Share(uneven, {}, kSpread, 1), ElementsAre(0, 1));
  EXPECT_THAT(Share(uneven, {}, kSpread, 2), ElementsAre(1, 1));
  EXPECT_THAT(Share(uneven, {}, kSpread, 8), ElementsAre(3, 5));
  EXPECT_THAT(Share(Gpus({{8, 1, 0}, {8, 8, 1}}), {}, kSpread, 2), ElementsAre(1, 1));
  EXPECT_THAT(Share(TwoParents(3, 2), {}, kSpread, 2), ElementsAre(0, 0, 1, 1, 0, 0));
}

TEST(SharedPolicyTest, WithinAParentTheSameRuleHoldsForItsDevices) {
  const std::vector<SharedDevice> devices = {{.gpu = 0, .total = 4, .available = 4},
                                             {.gpu = 0, .total = 4, .available = 2}};
  // The first device has fewest allocated until both have two; then it is picked from more often.
  EXPECT_THAT(Share(devices, {}, kDistributed, 3), ElementsAre(2, 1));
  EXPECT_THAT(Share(devices, {}, kPacked, 3), ElementsAre(1, 2));
}

TEST(SharedPolicyTest, TiesGoToTheNumaNodeOfThosePickedThenTheLowestNumbers) {
  PairScores scores(4);
  for (int gpu = 0; gpu < 4; ++gpu) scores.SetNumaNode(gpu, gpu == 1 || gpu == 2 ? 1 : 0);
  const auto gpus = Gpus({{4, 4, 0}, {4, 4, 0}, {4, 4, 0}, {4, 4, 0}});
  EXPECT_THAT(Share(gpus, scores, kDistributed, 2), ElementsAre(1, 0, 0, 1));
  EXPECT_THAT(Share(gpus, scores, kPacked, 6), ElementsAre(4, 0, 0, 2));
  const auto with_required = Gpus({{4, 4, 0}, {4, 4, 0}, {4, 4, 1}, {4, 4, 0}});
  EXPECT_THAT(Share(with_required, scores, kDistributed, 2), ElementsAre(0, 1, 1, 0));
  EXPECT_THAT(Share(gpus, {}, kDistributed, 2), ElementsAre(1, 1, 0, 0));
}

// The rule word by word for GPUs that are shared as a whole and whose NUMA nodes are unknown.
std::vector<int> OneByOne(std::vector<SharedDevice> devices, config::AllocationPolicy policy,
                          int size) {
  std::vector<int> taken;
  for (const SharedDevice& device : devices) taken.push_back(device.required);
  int left = size - std::accumulate(taken.begin(), taken.end(), 0);
  for (; left > 0; --left) {
    std::optional<std::size_t> next;
    const auto key = [&](std::size_t i) {
      const int allocated = devices[i].total - devices[i].available + taken[i];
      if (policy == kSpread) return std::pair(taken[i], allocated);
      return policy == kPacked ? std::pair(-allocated, -taken[i]) : std::pair(allocated, taken[i]);
    };
    for (std::size_t i = 0; i < devices.size(); ++i) {
      if (devices[i].available == taken[i]) continue;
      if (!next || key(i) < key(*next)) next = i;
    }
    ++taken[*next];
  }
  return taken;
}

TEST(SharedPolicyTest, EqualsPickingOneByOneOnRandomLoads) {
  std::mt19937 random(99);
  const auto up_to = [&random](int most) {
    return std::uniform_int_distribution<int>(0, most)(random);
  };
  for (int round = 0; round < 2000; ++round) {
    std::vector<SharedDevice> devices;
    int required = 0;
    int available = 0;
    for (int gpu = 0; gpu <= up_to(6); ++gpu) {
      SharedDevice device{.gpu = gpu, .total = 1 + up_to(5)};
      device.available = up_to(device.total);
      device.required = up_to(3) == 0 ? up_to(device.available) : 0;
      required += device.required;
      available += device.available;
      devices.push_back(device);
    }
    const int size = required + up_to(available - required);
    for (const config::AllocationPolicy policy : {kDistributed, kPacked, kSpread}) {
      ASSERT_EQ(Share(devices, {}, policy, size), OneByOne(devices, policy, size))
          << "round " << round;
    }
  }
}

}  // namespace
}  // namespace ndp::resources
