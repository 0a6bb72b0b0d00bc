#include "base/clock.h"

#include <gtest/gtest.h>

#include <string>

namespace ndp {
namespace {

std::string Reprinted(const std::string& text) {
  const auto time = ParseWallTime(text);
  return time ? FormatWallTime(*time) : "refused";
}

TEST(WallTimeTest, IsPrintedInUtcWithMilliseconds) {
  EXPECT_EQ(FormatWallTime(WallTime(Duration(1'795'994'881'250'999'999))),
            "2026-11-29T23:28:01.250Z");
}

TEST(WallTimeTest, ParsesRfc3339) {
  EXPECT_EQ(Reprinted("2026-11-29T23:28:01Z"), "2026-11-29T23:28:01.000Z");
  EXPECT_EQ(Reprinted("2026-11-29T23:28:01"), "2026-11-29T23:28:01.000Z");
  EXPECT_EQ(Reprinted("2026-11-29T23:28:01.5Z"), "2026-11-29T23:28:01.500Z");
  EXPECT_EQ(Reprinted("2026-11-29T23:28:01.250999Z"), "2026-11-29T23:28:01.250Z");
  EXPECT_EQ(Reprinted("2026-11-29T23:28:01+01:00"), "2026-11-29T22:28:01.000Z");
}

TEST(WallTimeTest, RefusesWhatItCannotHold) {
  for (const char* text :
       {"", "2026-11-29", "1969-12-31T23:59:59Z", "2262-01-01T00:00:00Z", "infinite-future"}) {
    EXPECT_EQ(Reprinted(text), "refused") << text;
  }
}

}  // namespace
}  // namespace ndp
