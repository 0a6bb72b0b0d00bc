#include "doc/json.h"

#include <limits>
#include <string>
#include <utility>

#include "testing/result_matchers.h"

namespace ndp::doc {
namespace {
using testing::HasSubstr;

TEST(ParseJsonTest, BuildsTheTreeInOrder) {
  constexpr std::string_view kText = R"({"b":[1,-2,1.5,true,null,"x",[],{}],"a":{"c":"d"}})";
  const auto value = ParseJson(kText);
  ASSERT_THAT(value, IsOk());
  EXPECT_EQ(ToJson(*value), kText);
}

TEST(ParseJsonTest, ErrorsNameTheLine) {
  EXPECT_THAT(ParseJson("{\n \"a\": 1,\n \"b\": }"),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("line 3")));
  for (const char* text : {"", "{", "[1,]", "{'a': 1}", "1 2", "nul", "\"\x80\""}) {
    EXPECT_THAT(ParseJson(text), IsErrorThat(Code::kInvalidArgument, HasSubstr("line 1"))) << text;
  }
}

TEST(ParseJsonTest, DoesNotEndAtANulByte) {
  EXPECT_THAT(ParseJson(std::string_view("0\0{", 3)),
              IsErrorThat(Code::kInvalidArgument, HasSubstr("byte 2 is NUL")));
}

std::string Nested(std::size_t depth) { return std::string(depth, '[') + std::string(depth, ']'); }

// Without the closing bracket.
std::string MapWith(std::size_t keys) {
  std::string text = "{";
  for (std::size_t i = 0; i < keys; ++i)
    text += (i == 0 ? "\"" : ",\"") + std::to_string(i) + "\":0";
  return text;
}

TEST(ParseJsonTest, RefusesEndlessNesting) {
  EXPECT_THAT(ParseJson(Nested(kMaxDepth + 1)), IsOk());
  for (const std::string& text :
       {Nested(kMaxDepth + 2), R"({"a":)" + Nested(200'000) + R"(,"b":1})"}) {
    EXPECT_THAT(ParseJson(text), IsErrorThat(Code::kInvalidArgument, HasSubstr("deep")));
  }
}

// Each text ends with a syntax error, which the reader must not reach.
TEST(ParseJsonTest, StopsReadingAtALimit) {
  std::string list = "[";
  for (std::size_t i = 0; i <= 1'000'000; ++i) list += "0,";
  const std::pair<std::string, const char*> rows[] = {
      {std::string(100, '['), "nested more than 64 deep"},
      {MapWith(250'001), "more than 250000 keys"},
      {list, "more than 1000000 items"}};
  for (const auto& [text, words] : rows) {
    EXPECT_THAT(ParseJson(text + "?"), IsErrorThat(Code::kInvalidArgument, HasSubstr(words)));
  }
}

// It would take hours if each key were compared with all others.
TEST(ParseJsonTest, ReadsAndWritesTheWidestMap) {
  const std::string text = MapWith(250'000) + "}";
  const auto value = ParseJson(text);
  ASSERT_TRUE(value.ok());
  EXPECT_TRUE(ToJson(*value) == text);
}

TEST(ParseJsonTest, OfEqualKeysTheLastValueCounts) {
  const auto value = ParseJson(R"({"a":1,"b":2,"a":{"c":3,"c":4},"d":5})");
  ASSERT_THAT(value, IsOk());
  EXPECT_EQ(value->entries().size(), 3);
  EXPECT_EQ(ToJson(*value), R"({"a":{"c":4},"b":2,"d":5})");
  Value twice = MapOf({{"a", 1}, {"b", 2}});
  twice.entries().push_back({.key = "a", .value = 3});
  EXPECT_EQ(ToJson(twice), R"({"a":3,"b":2})");
}

TEST(ParseJsonTest, IntegersPastTheRangeAreFloats) {
  EXPECT_THAT(ParseJson("18446744073709551615"), IsOkAnd(Value(18446744073709551615.0)));
  EXPECT_THAT(ParseJson("9223372036854775807"),
              IsOkAnd(Value(std::numeric_limits<std::int64_t>::max())));
}

TEST(ToJsonTest, EscapesAndReplaces) {
  EXPECT_EQ(ToJson("a\"b\n\x01"), R"("a\"b\n\u0001")");
  EXPECT_EQ(ToJson("\x7f\xc2\x9b°ě"), "\"\\u007f\\u009b°ě\"");
  EXPECT_EQ(ToJson("x\x80y"), "\"x\xEF\xBF\xBDy\"");
  EXPECT_EQ(ToJson(std::numeric_limits<double>::infinity()), "null");
}

TEST(ToJsonTest, IndentsOnRequest) {
  Value map = Value::Map();
  map.Set("a", std::vector<Value>{1});
  EXPECT_EQ(ToJson(map, 2), "{\n  \"a\": [\n    1\n  ]\n}");
}

}  // namespace
}  // namespace ndp::doc
