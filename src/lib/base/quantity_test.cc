#include "base/quantity.h"

#include <gtest/gtest.h>

namespace ndp {
namespace {

TEST(ParseQuantityTest, TakesAllFormsOfKubernetes) {
  const std::pair<const char*, std::uint64_t> cases[] = {{"3G", 3'000'000'000},
                                                         {"1.5Gi", 1536ULL << 20},
                                                         {".5Ki", 512},
                                                         {"+2k", 2000},
                                                         {"1Ti", 1ULL << 40},
                                                         {"12e6", 12'000'000},
                                                         {"1E+3", 1000},
                                                         {"1500m", 2},
                                                         {"7.", 7},
                                                         {"0", 0},
                                                         {"1e-99", 1},
                                                         {"4Ei", 1ULL << 62}};
  for (const auto& [text, value] : cases) EXPECT_EQ(ParseQuantity(text), value) << text;
}

TEST(ParseQuantityTest, RefusesOtherTextAndOverflow) {
  for (const char* text :
       {"", "G", ".", "-1G", "3GB", "3g", "3K", "3 G", "3 ", "1.2.3", "1e", "1e99", "5Ei", "9E"}) {
    EXPECT_EQ(ParseQuantity(text), std::nullopt) << text;
  }
}

TEST(MibTextTest, NeverRounds) {
  EXPECT_EQ(MibText(3072), "3 GiB");
  EXPECT_EQ(MibText(1536), "1.5 GiB");
  EXPECT_EQ(MibText(2861), "2861 MiB");
  EXPECT_EQ(MibText(512), "512 MiB");
}

TEST(ParseDouble, AcceptsOnlyAWholeDecimalNumber) {
  EXPECT_EQ(ParseDouble("-.5"), -0.5);
  EXPECT_EQ(ParseDouble("1e3"), 1000.0);
  for (const char* text : {"", ".", " 1", "+1", "1 ", "1e", "1.2.3", "0x1p3", "1e999", "1e-999"}) {
    EXPECT_EQ(ParseDouble(text), std::nullopt) << text;
  }
}

}  // namespace
}  // namespace ndp
