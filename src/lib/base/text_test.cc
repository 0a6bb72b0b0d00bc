#include "base/text.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace ndp {
namespace {
using testing::ElementsAre;

TEST(TextTest, SplitKeepsEmptyParts) {
  EXPECT_THAT(Split("a,,b,", ','), ElementsAre("a", "", "b", ""));
  EXPECT_THAT(Split("", ','), ElementsAre(""));
  EXPECT_THAT(Split({}, ','), ElementsAre(""));
}

TEST(TextTest, NumbersMustBeWhole) {
  EXPECT_EQ(ParseUnsigned("42"), 42U);
  EXPECT_EQ(ParseUnsigned("-1"), std::nullopt);
  EXPECT_EQ(ParseUnsigned("4 "), std::nullopt);
  EXPECT_EQ(ParseUnsigned("99999999999999999999"), std::nullopt);
  EXPECT_EQ(ParseSigned("-7"), -7);
  EXPECT_EQ(ParseHex("0x10DE"), 0x10DEU);
}

TEST(TextTest, Base64MayBeWrappedAsInKubeconfigs) {
  EXPECT_EQ(ToBase64("\xfb\xff?ab"), "+/8/YWI=");
  EXPECT_EQ(FromBase64(" +/8/\r\n  YWI=\n"), "\xfb\xff?ab");
  EXPECT_EQ(FromBase64("-----BEGIN"), std::nullopt);
}

TEST(TextTest, WildcardIsTheOnlySpecialCharacter) {
  EXPECT_TRUE(WildcardMatch("*A100*", "NVIDIA A100-SXM4-40GB"));
  EXPECT_TRUE(WildcardMatch("*", ""));
  EXPECT_TRUE(WildcardMatch("1g.10gb", "1g.10gb"));
  EXPECT_FALSE(WildcardMatch("1g.10gb", "1gx10gb"));
  EXPECT_TRUE(WildcardMatch("a*b*c", "aXbbYc"));
  EXPECT_FALSE(WildcardMatch("a*b", "aXbY"));
  for (const char* text : {"a?", "a[b]", "a[!c]", "a[", "a[[:alpha:]]", "a\\b", "a\\"}) {
    EXPECT_TRUE(WildcardMatch(text, text)) << text;
    EXPECT_FALSE(WildcardMatch(text, "ab")) << text;
  }
  EXPECT_TRUE(WildcardMatch("a\\*", "a\\b"));
  EXPECT_TRUE(WildcardMatch("*", ".a/\xE4\n"));
}

TEST(TextTest, NearestFindsTypingErrors) {
  constexpr std::string_view kKeys[] = {"migStrategy", "failOnInitError", "plugin"};
  EXPECT_EQ(Nearest("migStategy", kKeys), "migStrategy");
  EXPECT_EQ(Nearest("MIGSTRATEGY", kKeys), "migStrategy");
  EXPECT_EQ(Nearest("zebra", kKeys), std::nullopt);
}

TEST(TextTest, PciBusIdsOfEveryLengthAreOneDevice) {
  EXPECT_EQ(NormalizePciBusId("00000000:0B:00.0"), "0000:0b:00.0");
  EXPECT_EQ(NormalizePciBusId("0b:00.0"), "0000:0b:00.0");
  EXPECT_EQ(NormalizePciBusId("00010000:0B:00.0"), "10000:0b:00.0");
  EXPECT_EQ(NormalizePciBusId("GPU-1"), std::nullopt);
  EXPECT_EQ(NormalizePciBusId("0:0:0"), std::nullopt);
}

TEST(TextTest, Dns1123) {
  EXPECT_TRUE(IsDns1123Subdomain("mig-1g.10gb.me"));
  EXPECT_FALSE(IsDns1123Subdomain("Gpu"));
  EXPECT_FALSE(IsDns1123Subdomain("gpu-"));
  EXPECT_FALSE(IsDns1123Subdomain("a..b"));
}

TEST(PrintableTest, EscapesControlCharactersAndBadUtf8) {
  EXPECT_EQ(Printable("größer… 显卡 🙂 \\ \xC2\xA0"), "größer… 显卡 🙂 \\ \xC2\xA0");
  EXPECT_EQ(Printable("\n\t\x1b[m\x7f\xC2\x9Bm"), "\\n\\x09\\x1b[m\\x7f\\u009bm");
  // A lone C1 byte, ESC in two bytes, a surrogate, and half a character.
  EXPECT_EQ(Printable("\x9B \xC0\x9B \xED\xA0\x80 \xE2\x80"),
            R"(\x9b \xc0\x9b \xed\xa0\x80 \xe2\x80)");
  EXPECT_EQ(EscapeJsonControls("[\n\"ä\x7f\xC2\x9B\xFF\"]"), "[\n\"ä\\u007f\\u009b\\ufffd\"]");
}

TEST(PrintableTest, EscapesWhatReversesOrHidesText) {
  // NOLINTBEGIN(misc-misleading-bidirectional): that is the input
  EXPECT_EQ(Printable("a\u202eb\u2066\u061c\u200b\u00ad\ufeff\u2028\U000e0041"),
            R"(a\u202eb\u2066\u061c\u200b\u00ad\ufeff\u2028\U000e0041)");
  EXPECT_EQ(EscapeJsonControls("\u202e\U000e0041"), R"(\u202e\udb40\udc41)");
  // NOLINTEND(misc-misleading-bidirectional)
  EXPECT_EQ(Printable("שלום ⚠\ufe0f"), "שלום ⚠\ufe0f");
}

}  // namespace
}  // namespace ndp
