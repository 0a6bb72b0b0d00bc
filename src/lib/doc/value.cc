#include "doc/value.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <utility>

#include "base/result.h"
#include "base/text.h"

namespace ndp::doc {
namespace {

// `kept`: the keys that ForbidDroppedReads has listed.
[[gnu::cold]] void AbortUnlessKept(std::string_view key, std::string_view kept) {
  const auto matches = [key](std::string_view pattern) { return WildcardMatch(pattern, key); };
  if (std::ranges::any_of(Split(kept, ' '), matches)) return;
  fmt::print(stderr, "the field {} is read, but its query keeps only {{{}}}\n", key, Trim(kept));
  std::abort();
}

}  // namespace

std::string_view KindName(Kind kind) {
  static constexpr std::string_view kNames[] = {"nothing", "a boolean", "a number", "a number",
                                                "a text",  "a list",    "a map"};
  return kNames[static_cast<std::size_t>(kind)];
}

Value::Value() = default;
Value::Value(const Value&) = default;
Value::Value(Value&&) noexcept = default;
Value& Value::operator=(const Value&) = default;
Value& Value::operator=(Value&&) noexcept = default;
Value::~Value() = default;

Value::Value(bool value) : kind_(Kind::kBool), int_(value ? 1 : 0) {}
Value::Value(Integer integer) : kind_(Kind::kInt), int_(integer.value) {}
Value::Value(double value) : kind_(Kind::kFloat), float_(value) {}
Value::Value(std::string value) : kind_(Kind::kString), text_(std::move(value)) {}
Value::Value(std::string_view value) : Value(std::string(value)) {}
Value::Value(const char* value) : Value(std::string(value)) {}
Value::Value(std::vector<Value> items) : kind_(Kind::kList), items_(std::move(items)) {}

Value Value::List() { return std::vector<Value>(); }

Value Value::Map() {
  Value map;
  map.kind_ = Kind::kMap;
  return map;
}

std::optional<bool> Value::AsBool() const {
  return kind_ == Kind::kBool ? std::optional(int_ != 0) : std::nullopt;
}

std::optional<std::int64_t> Value::AsInt() const {
  return kind_ == Kind::kInt ? std::optional(int_) : std::nullopt;
}

std::optional<double> Value::AsFloat() const {
  if (kind_ == Kind::kInt) return static_cast<double>(int_);
  return kind_ == Kind::kFloat ? std::optional(float_) : std::nullopt;
}

std::optional<std::string> Value::AsString() const {
  return kind_ == Kind::kString ? std::optional(text_) : std::nullopt;
}

std::string Value::Text() const {
  if (is_map()) return "";
  if (kind_ == Kind::kString || !text_.empty()) return text_;
  if (kind_ == Kind::kBool) return int_ != 0 ? "true" : "false";
  if (kind_ == Kind::kInt) return fmt::to_string(int_);
  return kind_ == Kind::kFloat ? fmt::to_string(float_) : std::string();
}

std::string Value::TextAt(std::string_view key) const { return At(key).Text(); }

void Value::Append(Value value) {
  NDP_CHECK(is_list());
  items_.push_back(std::move(value));
}

const Value* Value::Find(std::string_view key) const {
  const auto at = std::ranges::find(entries_.rbegin(), entries_.rend(), key, &Entry::key);
  if (at != entries_.rend()) return &at->value;
  if (is_map() && !text_.empty()) AbortUnlessKept(key, text_);
  return nullptr;
}

Value* Value::Find(std::string_view key) {
  return const_cast<Value*>(std::as_const(*this).Find(key));
}

const Value& Value::At(std::string_view key) const& {
  static const Value none;
  const Value* value = Find(key);
  return value != nullptr ? *value : none;
}

std::vector<Value> Value::items() && { return std::move(items_); }
std::vector<Value::Entry> Value::entries() && { return std::move(entries_); }
Value Value::At(std::string_view key) && {
  Value* value = Find(key);
  return value != nullptr ? std::move(*value) : Value();
}

Value& Value::Set(std::string_view key, Value value) {
  NDP_CHECK(is_map());
  const auto at = std::ranges::find(entries_.rbegin(), entries_.rend(), key, &Entry::key);
  if (at != entries_.rend()) return at->value = std::move(value);
  const int line = value.line();
  return entries_.emplace_back(std::string(key), line, std::move(value)).value;
}

Value MapOf(std::initializer_list<std::pair<std::string_view, Value>> entries) {
  Value map = Value::Map();
  for (const auto& [key, value] : entries) map.Set(key, value);
  return map;
}

bool operator==(const Value& a, const Value& b) {
  return a.kind_ == b.kind_ && a.int_ == b.int_ && a.float_ == b.float_ &&
         (a.kind_ != Kind::kString || a.text_ == b.text_) && a.items_ == b.items_ &&
         a.entries_ == b.entries_;
}

}  // namespace ndp::doc
