#include "doc/json_filter.h"

#include <gtest/gtest.h>

#include "doc/json.h"
#include "doc/yaml.h"

namespace ndp::doc {
namespace {

std::string Filtered(std::string_view fields, std::string_view text, std::size_t step = 1) {
  const Value wanted = *ParseYaml(fields);
  JsonFilter filter(wanted);
  for (std::size_t at = 0; at < text.size(); at += step) filter.Add(text.substr(at, step));
  const auto value = ParseJson(filter.kept());
  return value.ok() ? ToJson(*value) : filter.unfinished() ? "unfinished" : "invalid";
}

constexpr std::string_view kList =
    R"({"x":"\\","items":[{"x":{"a":"}\",]"},"a":{"x":[1,2]},"y":[[],{}]},{"x":1,"y":null},)"
    R"({"b":{"n/1":"\":","m":2,"n/2":3},"a":true},{"b":null},"a",[{"a":1,"x":2}]],"z":-1.5})";
constexpr std::string_view kListFields = "{items: {a, b: {'n/*'}}}";

TEST(JsonFilterTest, KeepsTheSameWhereverTheTextIsCut) {
  for (const std::string& text : {std::string(kList), ToJson(*ParseJson(kList), 2)}) {
    for (std::size_t step = 1; step <= kList.size(); ++step) {
      ASSERT_EQ(Filtered(kListFields, text, step),
                R"({"items":[{"a":{"x":[1,2]}},{},{"b":{"n/1":"\":","n/2":3},"a":true},)"
                R"({"b":null},"a",[{"a":1}]]})");
      ASSERT_EQ(Filtered("null", text, step), kList);
    }
  }
}

TEST(JsonFilterTest, SplitsOffTheItemsOfAList) {
  const Value wanted = *ParseYaml(kListFields);
  for (std::size_t step = 1; step <= kList.size(); ++step) {
    JsonFilter filter(wanted, /*split=*/true);
    for (std::size_t at = 0; at < kList.size(); at += step) filter.Add(kList.substr(at, step));
    ASSERT_EQ(filter.kept(), R"({"items":[{},{},{},{},"a",[{"a":1}]]})");
    ASSERT_GE(filter.size(), Filtered(kListFields, kList).size());
    ASSERT_EQ(filter.TakeItems(), (std::vector<std::string>{
                                      R"({"a":{"x":[1,2]}})", "{}",
                                      R"({"b":{"n/1":"\":","n/2":3},"a":true})", R"({"b":null})"}));
  }
}

TEST(JsonFilterTest, AStringInAnItemIsNotAKeyAfterIt) {
  const Value wanted = *ParseYaml(kListFields);
  JsonFilter filter(wanted, /*split=*/true);
  filter.Add(R"({"items":[{"b":"text"}:1]})");
  EXPECT_FALSE(ParseJson(filter.kept()).ok());
}

TEST(JsonFilterTest, AStringBeforeAnItemIsNotAKeyInIt) {
  const Value wanted = *ParseYaml(kListFields);
  JsonFilter filter(wanted, /*split=*/true);
  filter.Add(R"({"items":["x"{:1}]})");
  EXPECT_FALSE(ParseJson(filter.kept()).ok());
}

TEST(JsonFilterTest, KeepsKeysWithEscapes) {
  EXPECT_EQ(Filtered("{n/1}", R"({"n\/1":1,"x":2})"), R"({"n/1":1})");
}

TEST(JsonFilterTest, ABrokenTextStaysBroken) {
  for (std::size_t size = 1; size < kList.size(); ++size) {
    ASSERT_EQ(Filtered(kListFields, kList.substr(0, size)), "unfinished") << size;
  }
  for (const char* text : {"", "<html>a: b", "}", "{:1}", R"({"x":1,:2})", R"({"x":1])", "{}{}"}) {
    EXPECT_EQ(Filtered(kListFields, text), "invalid") << text;
  }
  EXPECT_EQ(Filtered(kListFields, std::string(1000, '[') + std::string(1000, ']')), "invalid");
}

TEST(JsonFilterTest, ReadsOfDroppedFieldsCanBeForbidden) {
  const Value plain = *ParseJson(R"({"items":[{"a":{},"b":{"n/1":1}},{}]})");
  Value checked = plain;
  ForbidDroppedReads(*ParseYaml(kListFields), checked);
  EXPECT_EQ(checked, plain);
  EXPECT_EQ(ToJson(checked), ToJson(plain));
  EXPECT_EQ(checked.Text(), "");

  Value copy = checked.At("items").items().front();
  EXPECT_EQ(copy.At("b").TextAt("n/1"), "1");
  EXPECT_EQ(copy.At("b").TextAt("n/2"), "");
  EXPECT_EQ(copy.At("a").TextAt("any"), "");
  EXPECT_DEATH(checked.TextAt("z"), "the field z is read, but its query keeps only .items.");
  EXPECT_DEATH(copy.At("b").TextAt("m"), "the field m is read");
  EXPECT_DEATH(checked.At("items").items().back().Find("x"), "the field x is read");
  copy.Set("x", 1);
  EXPECT_EQ(copy.TextAt("x"), "1");
}

}  // namespace
}  // namespace ndp::doc
