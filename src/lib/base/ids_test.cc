#include "base/ids.h"

#include <gtest/gtest.h>

namespace ndp {
namespace {

TEST(IdsTest, OnlyANumberAfterTwoColonsIsAReplica) {
  EXPECT_EQ(StripReplica("GPU-5f3a::12"), "GPU-5f3a");
  EXPECT_EQ(StripReplica("GPU-5f3a"), "GPU-5f3a");
  EXPECT_EQ(StripReplica("GPU-5f3a::x"), "GPU-5f3a::x");
  EXPECT_EQ(StripReplica("a::b::3"), "a::b");
}

TEST(IdsTest, KnowsOurOwnForms) {
  for (const char* id : {"GPU-5f3a", "GPU-5f3a::3", "MIG-1", "tegra", "all"}) {
    EXPECT_TRUE(IsOwnIdForm(id)) << id;
  }
  for (const char* id : {"nvidia0", "0000:07:00.0", "", "alles"}) {
    EXPECT_FALSE(IsOwnIdForm(id)) << id;
  }
}

TEST(ParseGpuIndexTest, TakesWhatTablesPrint) {
  for (const char* text : {"3", "GPU3", "gpu3", "GPU 3"})
    EXPECT_EQ(ParseGpuIndex(text), 3U) << text;
  for (const char* text : {"", "GPU", "GPU-3", "GPU3a", "-3"}) {
    EXPECT_EQ(ParseGpuIndex(text), std::nullopt) << text;
  }
}

}  // namespace
}  // namespace ndp
