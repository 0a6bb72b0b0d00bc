#include "report/awaited_pods.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>
#include <string>

namespace ndp::report {
namespace {

using ::testing::ElementsAre;
using ::testing::Pair;

TEST(NamePodsTest, MessagesGetTheNamesOfOrdinaryAndStaticPodsButPathsStay) {
  const std::string ordinary(36, 'a'), of_static(32, 'b'), too_short(31, 'c');
  EXPECT_EQ(
      WithPodNames({{ordinary, "ns/job"}, {of_static, "ns/static"}, {too_short, "ns/short"}},
                   "held by " + ordinary + ", " + too_short + " in /" + ordinary + " " + of_static),
      "held by ns/job, " + too_short + " in /" + ordinary + " ns/static");
}

TEST(NamePodsTest, ANamespaceThatLooksLikeAUidIsNotReplaced) {
  const std::string first(36, 'a'), second(36, 'b');
  EXPECT_EQ(WithPodNames({{first, second + "/job"}, {second, "ns/other"}}, "pod " + first),
            "pod " + second + "/job");
}

TEST(NamePodsTest, AllListsGetNamesAndUnknownPodsKeepTheirUid) {
  const std::string known(36, 'a'), unknown(36, 'b');
  NodeReport node;
  node.conditions.emplace_back().pods = {known, unknown};
  node.recent_changes = {{.text = "waits for pods " + known + ", " + unknown}};
  node.gpus = {{.pods = {known, unknown},
                .claim_memory = {{.pods = {known}}},
                .mig_devices = {{.pods = {known}}},
                .pod_use = {{.pod = known}}}};
  NamePods({{known, "ns/job"}}, node);
  EXPECT_THAT(node.conditions[0].pods, ElementsAre(known, unknown));
  EXPECT_THAT(node.conditions[0].pod_names, ElementsAre(Pair(known, "ns/job")));
  EXPECT_EQ(node.recent_changes[0].text, "waits for pods ns/job, " + unknown);
  EXPECT_THAT(node.gpus[0].pods, ElementsAre(unknown, "ns/job"));
  EXPECT_THAT(node.gpus[0].claim_memory[0].pods, ElementsAre("ns/job"));
  EXPECT_THAT(node.gpus[0].mig_devices[0].pods, ElementsAre("ns/job"));
  EXPECT_EQ(node.gpus[0].pod_use[0].pod, "ns/job");
}

}  // namespace
}  // namespace ndp::report
