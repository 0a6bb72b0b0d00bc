#include "agent/pod_limit.h"

#include <gmock/gmock.h>

namespace ndp::agent {
namespace {

TEST(PodLimitTest, IsKnownWithKubeletsThatListOnlyActivePods) {
  const auto limit = [](const char* version, const char* pods) {
    return PodLimitOf(doc::MapOf({{"nodeInfo", doc::MapOf({{"kubeletVersion", version}})},
                                  {"allocatable", doc::MapOf({{"pods", pods}})}}));
  };
  EXPECT_EQ(limit("v1.34.0", "110"), 110);
  EXPECT_EQ(limit("v1.37.1-eks-113cf36", "58"), 58);
  EXPECT_EQ(limit("v1.35.2+k3s1", "1k"), 1000);
  EXPECT_EQ(limit("v1.33.9", "110"), std::nullopt);
  EXPECT_EQ(limit("", "110"), std::nullopt);
  EXPECT_EQ(limit("v1.37.0", ""), std::nullopt);
  EXPECT_EQ(PodLimitOf(doc::Value()), std::nullopt);
}

TEST(PodLimitTest, ANodeIsFullAtItsLimitAndKeepsItsStateUntilThePodsAreCounted) {
  for (const bool was_full : {false, true}) {
    EXPECT_FALSE(IsFull(110, 109, was_full));
    EXPECT_TRUE(IsFull(110, 110, was_full));
    EXPECT_TRUE(IsFull(110, 111, was_full));
    EXPECT_EQ(IsFull(110, std::nullopt, was_full), was_full);
    EXPECT_FALSE(IsFull(std::nullopt, 110, was_full));
  }
}

}  // namespace
}  // namespace ndp::agent
