#include "app/late_driver.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace ndp::app {
namespace {

using testing::ElementsAre;

std::vector<int> PollsWithATry(GrowingPauses& pauses, const std::string& fingerprint, int polls) {
  std::vector<int> tries;
  for (int poll = 0; poll < polls; ++poll) {
    if (pauses.Poll(fingerprint)) tries.push_back(poll);
  }
  return tries;
}

TEST(GrowingPauses, DoubleUpToALimitAndBeginAgainAfterAChange) {
  GrowingPauses pauses;
  EXPECT_THAT(PollsWithATry(pauses, "no module", 200),
              ElementsAre(0, 1, 3, 7, 15, 31, 63, 123, 183));
  EXPECT_THAT(PollsWithATry(pauses, "module", 5), ElementsAre(0, 1, 3));
}

}  // namespace
}  // namespace ndp::app
