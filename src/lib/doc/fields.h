// Structs as documents and back. A format is a struct that lists the keys of each type once, for
// both directions:
//
//   struct PetFormat {
//     static doc::Names NamesOf(Kind) { return {"unknown", "cat", "dog"}; }
//     static void Fields(auto& io, doc::Is<Pet> auto& pet) {
//       io("kind", pet.kind);
//       io("toys", pet.toys, !pet.toys.empty());  // written only if the condition is true
//     }
//   };
//   doc::Value json = doc::Write(PetFormat(), pet);
//
// An empty optional is not written. An enum without NamesOf is a number. A WallTime is RFC 3339
// text, unless the format has a member kTimesInNanoseconds. Pure, any thread.
#pragma once

#include <algorithm>
#include <chrono>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/reasons.h"
#include "doc/value.h"

namespace ndp::doc {

// In the order of the enum. The first one also stands for names that we do not know.
using Names = std::vector<std::string_view>;

// The struct, const for writing or not for reading.
template <typename T, typename Struct>
concept Is = std::same_as<std::remove_const_t<T>, Struct>;

template <typename T, typename Format>
concept IsTimeAsText = std::same_as<T, WallTime> && !requires { Format::kTimesInNanoseconds; };

template <typename Format, typename T>
Value Write(const Format& format, const T& data);

// The `io` of Fields. It can also fill a map that has no struct.
template <typename Format>
struct Writer {
  Format format = {};
  Value map = Value::Map();

  void operator()(std::string_view key, const auto& field, bool wanted = true) {
    if (!wanted) return;
    if (Value value = Write(format, field); !value.is_null()) map.Set(key, std::move(value));
  }
};

template <typename Format, typename T>
Value Write(const Format& format, const T& data) {
  if constexpr (std::is_convertible_v<const T&, Value>) {
    return data;
  } else if constexpr (std::same_as<T, Reason>) {
    return data.name();
  } else if constexpr (requires { format.NamesOf(data); }) {
    return format.NamesOf(data).at(static_cast<std::size_t>(data));
  } else if constexpr (std::is_enum_v<T>) {
    return std::to_underlying(data);
  } else if constexpr (IsTimeAsText<T, Format>) {
    return FormatWallTime(data);
  } else if constexpr (requires { data.time_since_epoch(); }) {
    return Duration(data.time_since_epoch()).count();
  } else if constexpr (requires { data.has_value(); }) {
    return data ? Write(format, *data) : Value();
  } else if constexpr (requires { typename T::mapped_type; }) {
    Value map = Value::Map();
    for (const auto& [key, value] : data) map.Set(key, Write(format, value));
    return map;
  } else if constexpr (std::ranges::range<T>) {
    Value list = Value::List();
    for (const auto& item : data) list.Append(Write(format, item));
    return list;
  } else {
    Writer<Format> writer{format};
    format.Fields(writer, data);
    return std::move(writer.map);
  }
}

template <typename Format>
struct Reader {
  const Format& format;
  const Value& map;
  std::string_view& wrong_key;  // the first one whose value is of the wrong kind
  std::string_view key = "the document";

  void operator()(std::string_view name, auto& field, bool /*wanted*/ = true) {
    key = name;
    Read(map.At(name), field);
  }

  bool Expect(bool is_right_kind) {
    if (!is_right_kind && wrong_key.empty()) wrong_key = key;
    return is_right_kind;
  }

  // Returns whether it has set `data`.
  template <typename T>
  bool Read(const Value& value, T& data) {
    if (value.is_null()) return false;
    if constexpr (std::same_as<T, Value>) {
      data = value;
    } else if constexpr (std::same_as<T, std::string>) {
      if (!Expect(value.is_scalar())) return false;
      data = value.Text();
    } else if constexpr (std::same_as<T, Reason>) {
      if (!Expect(value.is_scalar())) return false;
      data = Reason::Named(value.Text());
    } else if constexpr (std::same_as<T, bool>) {
      if (!Expect(value.kind() == Kind::kBool)) return false;
      data = value.AsBool() == true;
    } else if constexpr (requires { format.NamesOf(data); }) {
      if (!Expect(value.is_scalar())) return false;
      const Names names = format.NamesOf(data);
      const auto name = std::ranges::find(names, value.Text());
      data = static_cast<T>(name == names.end() ? 0 : name - names.begin());
    } else if constexpr (std::is_integral_v<T> || std::is_enum_v<T>) {
      if (!Expect(value.kind() == Kind::kInt)) return false;
      data = static_cast<T>(value.AsInt().value_or(0));
    } else if constexpr (std::same_as<T, double>) {
      if (!Expect(value.kind() == Kind::kInt || value.kind() == Kind::kFloat)) return false;
      data = value.AsFloat().value_or(0);
    } else if constexpr (IsTimeAsText<T, Format>) {
      const auto time = ParseWallTime(value.Text());
      if (!Expect(value.is_scalar()) || !time) return false;
      data = *time;
    } else if constexpr (requires { data.time_since_epoch(); }) {
      const auto count = value.AsInt();
      if (!Expect(count && (*count >= 0 || std::same_as<T, WallTime>))) return false;
      data = T(Duration(count.value_or(0)));
    } else if constexpr (requires { data.has_value(); }) {
      if (!Read(value, data.emplace())) data.reset();
      return data.has_value();
    } else if constexpr (requires { typename T::mapped_type; }) {
      if (!Expect(value.is_map())) return false;
      for (const Value::Entry& entry : value.entries()) {
        if (typename T::mapped_type one{}; Read(entry.value, one)) data[entry.key] = std::move(one);
      }
    } else if constexpr (requires { data.clear(); }) {
      if (!Expect(value.is_list())) return false;
      for (const Value& item : value.items()) {
        if (typename T::value_type one{}; Read(item, one)) data.insert(data.end(), std::move(one));
      }
    } else if constexpr (std::ranges::range<T>) {  // std::array
      if (!Expect(value.is_list())) return false;
      const std::size_t size = std::min(data.size(), value.items().size());
      for (std::size_t i = 0; i < size; ++i) Read(value.items()[i], data[i]);
    } else {
      if (!Expect(value.is_map())) return false;
      Reader inner{format, value, wrong_key};
      format.Fields(inner, data);
    }
    return true;
  }
};

// Unknown keys are ignored. A field whose value is missing or of the wrong kind keeps its default,
// and such an item of a list or map is left out. `wrong_key` gets the first key of the wrong kind.
template <typename T, typename Format>
T Read(const Format& format, const Value& document, std::string_view* wrong_key = nullptr) {
  T data{};
  std::string_view ignored;
  Reader<Format>{format, document, wrong_key != nullptr ? *wrong_key : ignored}.Read(document,
                                                                                     data);
  return data;
}

}  // namespace ndp::doc
