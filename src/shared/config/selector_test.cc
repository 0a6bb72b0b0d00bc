#include "config/selector.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace ndp::config {
namespace {
using testing::Optional;

TEST(ParseConditionTest, TellsTheFormsApart) {
  EXPECT_THAT(ParseCondition("0"), Optional(Condition(GpuIndex{0})));
  EXPECT_THAT(ParseCondition("GPU2"), Optional(Condition(GpuIndex{2})));
  EXPECT_THAT(ParseCondition("1:0"), Optional(Condition(MigIndex{1, 0})));
  EXPECT_THAT(ParseCondition("GPU-5f3a"), Optional(Condition(DeviceUuid{"GPU-5f3a"})));
  EXPECT_THAT(ParseCondition("MIG-5f3a"), Optional(Condition(DeviceUuid{"MIG-5f3a"})));
  EXPECT_THAT(ParseCondition("00000000:0B:00.0"), Optional(Condition(PciBusId{"0000:0b:00.0"})));
  EXPECT_THAT(ParseCondition("*A100*"), Optional(Condition(NamePattern{"*A100*"})));
}

TEST(ParseConditionTest, RefusesWhatNamesNoDevice) {
  for (const char* text : {"", "some", "-1", "0:", ":0", "1:0:2", "99999", "GPU-5f3a::3"}) {
    EXPECT_EQ(ParseCondition(text), std::nullopt) << text;
  }
}

TEST(ParseMemoryTest, TakesQuantities) {
  EXPECT_THAT(ParseMemory("40Gi"), Optional(40ULL << 30));
  EXPECT_THAT(ParseMemory("3G"), Optional(3'000'000'000ULL));
  EXPECT_THAT(ParseMemory("512Mi"), Optional(512ULL << 20));
}

TEST(ParseMemoryTest, RefusesNothingNegativeAndOverflow) {
  for (const char* text :
       {"", "0", "0Gi", "-1Gi", "Gi", "40", "3000m", "40GB", "99999999999999Gi"}) {
    EXPECT_EQ(ParseMemory(text), std::nullopt) << text;
  }
}

TEST(SelectorTextTest, SaysWhatItSelectsAndWhere) {
  const DeviceSelector selector{.where = {.key_path = "devices.include[0]", .line = 3},
                                .conditions = {NamePattern{"*A100*"}, MinMemory{40ULL << 30}}};
  EXPECT_EQ(selector.Text(), "name \"*A100*\" and at least 40Gi");
  EXPECT_EQ(selector.where.Text(), "devices.include[0] (line 3)");
  EXPECT_EQ((Location{.key_path = "sharing", .line = 0}).Text(), "sharing");
}

}  // namespace
}  // namespace ndp::config
