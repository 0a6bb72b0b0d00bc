#include "base/table.h"

#include <gtest/gtest.h>

namespace ndp {
namespace {

std::string TextFor(std::size_t width) {
  return TableText({{{"GPU", "EMPTY", "POWER", "PODS"}},
                    {{"0", "", "70 W", "team/llama-finetune-worker-0, team/größer"}}},
                   {.width = width, .may_drop = {2}, .may_wrap = {3}});
}

TEST(TableTest, APipeAndAWideTerminalGetEachRowInOneLine) {
  EXPECT_EQ(TextFor(0),
            "GPU  POWER  PODS\n0    70 W   team/llama-finetune-worker-0, team/größer\n");
  EXPECT_EQ(TextFor(53), TextFor(0));
}

TEST(TableTest, ANarrowTerminalLosesNoName) {
  EXPECT_EQ(TextFor(52),
            "GPU  POWER  PODS\n0    70 W   team/llama-finetune-worker-0,\n"
            "            team/größer\n");
  EXPECT_EQ(TextFor(34), "GPU  PODS\n0    team/llama-finetune-worker-0,\n     team/größer\n");
  EXPECT_EQ(TextFor(1),
            "GPU  PODS\n0    team/lla\n     ma-finet\n     une-work\n     er-0,\n     team/grö\n"
            "     ßer\n");
}

TEST(TableTest, EscapesCellsAndColoursRows) {
  EXPECT_EQ(TableText({{{"A"}}, {{"\x1b"}, kRed}}), "A\n\x1b[31m\\x1b\x1b[0m\n");
}

}  // namespace
}  // namespace ndp
