#include "selftest/active_kernels.h"

#include <gtest/gtest.h>

#include <algorithm>

namespace ndp::selftest {
namespace {

// A separate program in Python has computed these hashes, and an H200 agrees with that program.
TEST(ActiveKernels, TheProcessorComputesWhatAnH200Does) {
  const struct {
    std::string_view unit;
    std::size_t mask;
    std::uint32_t long_chain, short_chain;
  } rows[] = {{"int", 0, 0xa709e314, 0x64bc4ced},  {"int", 1, 0xa709e314, 0x64bc4ced},
              {"fp32", 0, 0xed792405, 0xe9e4cca3}, {"fp32", 1, 0x4052c9b6, 0x0694d9f2},
              {"fp64", 0, 0x635c66b8, 0xdd1d7e62}, {"fp64", 1, 0x16932ab5, 0xb247463e}};
  const std::vector<ArithmeticUnit> units = ArithmeticUnits();
  for (const auto& row : rows) {
    SCOPED_TRACE(row.unit);
    const auto unit = std::ranges::find(units, row.unit, &ArithmeticUnit::name);
    ASSERT_TRUE(unit != units.end() && unit->on_processor != nullptr);
    const OperandMask mask = unit->masks.at(row.mask);
    EXPECT_EQ(HashOnProcessor(*unit, 77, 0x12345678, 200, mask), row.long_chain);
    EXPECT_EQ(HashOnProcessor(*unit, 511, 0xfedcba98, 3, mask), row.short_chain);
  }
}

}  // namespace
}  // namespace ndp::selftest
