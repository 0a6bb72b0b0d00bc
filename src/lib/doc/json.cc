#include "doc/json.h"

#include <fmt/format.h>

#include <cstdint>
#include <map>
#include <nlohmann/json.hpp>
#include <utility>
#include <vector>

#include "base/text.h"

namespace ndp::doc {
namespace {

using Json = nlohmann::ordered_json;

// Of one map and one list. No object that Kubernetes can store has as many, so one pod cannot make
// a list of pods unreadable.
constexpr std::size_t kMaxKeys = 250'000;
constexpr std::size_t kMaxItems = 1'000'000;

// Of equal keys, the first one keeps its place and gets the last value. Returns the positions of
// those values. The library's own map would compare each key with all others.
std::vector<std::size_t> LastOfEachKey(const std::vector<Value::Entry>& entries) {
  std::vector<std::size_t> chosen;
  chosen.reserve(entries.size());
  std::map<std::string_view, std::size_t> places;
  for (std::size_t at = 0; at < entries.size(); ++at) {
    const auto [place, is_new] = places.try_emplace(entries[at].key, chosen.size());
    if (is_new) chosen.emplace_back();
    chosen[place->second] = at;
  }
  return chosen;
}

// Builds the tree from the parser's events. The parser stops at the first one that is refused.
class JsonBuilder final : public Json::json_sax_t {
 public:
  Result<Value> Take() {
    if (!error_.empty()) return Error(Code::kInvalidArgument, error_);
    return std::move(root_);
  }

  bool null() override { return Add({}); }
  bool boolean(bool value) override { return Add(value); }
  bool number_integer(std::int64_t value) override { return Add(value); }
  bool number_unsigned(std::uint64_t value) override {
    return std::in_range<std::int64_t>(value) ? Add(value) : Add(static_cast<double>(value));
  }
  bool number_float(double value, const std::string& /*text*/) override { return Add(value); }
  bool string(std::string& value) override { return Add(value); }
  bool binary(Json::binary_t& /*value*/) override { return Add({}); }  // not in a text
  bool start_array(std::size_t /*size*/) override { return Open(Value::List()); }
  bool end_array() override { return Close(); }
  bool start_object(std::size_t /*size*/) override { return Open(Value::Map()); }
  bool key(std::string& key) override {
    std::vector<Value::Entry>& entries = open_.back().entries();
    if (entries.size() == kMaxKeys) {
      return Refuse(fmt::format("a map has more than {} keys", kMaxKeys));
    }
    entries.push_back({.key = key, .value = {}});
    return true;
  }
  bool end_object() override {
    std::vector<Value::Entry>& entries = open_.back().entries();
    if (const auto chosen = LastOfEachKey(entries); chosen.size() < entries.size()) {
      std::vector<Value::Entry> all = std::exchange(entries, {});
      for (const std::size_t at : chosen) entries.push_back(std::move(all[at]));
    }
    return Close();
  }
  bool parse_error(std::size_t /*position*/, const std::string& /*token*/,
                   const Json::exception& error) override {
    // "[json.exception.parse_error.101] parse error at line 1, column 2: …"
    const std::string_view what = error.what();
    return Refuse(std::string(what.substr(what.find(' ') + 1)));
  }

 private:
  bool Refuse(std::string why) {
    error_ = std::move(why);
    return false;
  }
  bool HasRoom() {
    if (std::cmp_greater(open_.size(), kMaxDepth)) {
      return Refuse(fmt::format("nested more than {} deep", kMaxDepth));
    }
    if (!open_.empty() && open_.back().items().size() == kMaxItems) {
      return Refuse(fmt::format("a list has more than {} items", kMaxItems));
    }
    return true;
  }
  bool Open(Value value) {
    if (!HasRoom()) return false;
    open_.push_back(std::move(value));
    return true;
  }
  bool Close() {
    Value done = std::move(open_.back());
    open_.pop_back();
    return Add(std::move(done));
  }
  bool Add(Value value) {
    if (!HasRoom()) return false;
    if (open_.empty()) {
      root_ = std::move(value);
    } else if (open_.back().is_list()) {
      open_.back().Append(std::move(value));
    } else {
      open_.back().entries().back().value = std::move(value);
    }
    return true;
  }

  Value root_;
  std::vector<Value> open_;  // the lists and maps around the next value
  std::string error_;
};

Json ToNlohmann(const Value& value) {
  switch (value.kind()) {
    case Kind::kNull:
      return nullptr;
    case Kind::kBool:
      return *value.AsBool();
    case Kind::kInt:
      return *value.AsInt();
    case Kind::kFloat:
      return *value.AsFloat();
    case Kind::kString:
      return *value.AsString();
    case Kind::kList: {
      Json list = Json::array();
      for (const Value& item : value.items()) list.push_back(ToNlohmann(item));
      return list;
    }
    case Kind::kMap: {
      Json map = Json::object();
      auto& members = map.get_ref<Json::object_t&>();
      members.reserve(value.entries().size());  // when it grows, it copies all that is in it
      for (const std::size_t at : LastOfEachKey(value.entries())) {
        members.emplace_back(value.entries()[at].key, ToNlohmann(value.entries()[at].value));
      }
      return map;
    }
  }
  return nullptr;
}

}  // namespace

Result<Value> ParseJson(std::string_view text) {
  // The library takes this byte for the end of the text, and would ignore all that follows.
  if (const std::size_t at = text.find('\0'); at != std::string_view::npos) {
    return Error(Code::kInvalidArgument, "parse error: byte " + std::to_string(at + 1) +
                                             " is NUL, which JSON does not allow");
  }
  JsonBuilder builder;
  Json::sax_parse(text, &builder);
  return builder.Take();
}

std::string ToJson(const Value& value, int indent) {
  return EscapeJsonControls(
      ToNlohmann(value).dump(indent, ' ', false, Json::error_handler_t::replace));
}

}  // namespace ndp::doc
