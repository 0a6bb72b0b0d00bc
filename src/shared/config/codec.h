// How a text becomes a field of Settings, and back. For the table of options only.
#pragma once

#include <string>
#include <type_traits>
#include <utility>
#include <vector>

#include "config/enum_names.h"
#include "config/option.h"

namespace ndp::config {

// `invalid value "-5": expected a number above 0`.
Error BadValue(std::string_view value, std::string_view expected);
// `unknown value "mixd": expected one of none, single, mixed (did you mean "mixed"?)`.
Error UnknownChoice(std::string_view value, const std::vector<std::string_view>& choices);

// Sets a single value, or adds an element to a list.
Status Parse(const std::string& text, bool& out);
Status Parse(const std::string& text, int& out);
Status Parse(const std::string& text, double& out);
Status Parse(const std::string& text, std::string& out);
Status Parse(const std::string& text, Duration& out);
Status Parse(const std::string& text, std::optional<Duration>& out);  // nullopt: infinite
Status Parse(const std::string& text, ListenAddress& out);
Status Parse(const std::string& text, XidSelection& out);
Status Parse(const std::string& text, std::set<std::string>& out);  // names of CDI hooks
template <typename E>
  requires std::is_enum_v<E>
Status Parse(const std::string& text, E& out) {
  const auto value = FromName<E>(text);
  if (!value) return UnknownChoice(text, AllNames<E>());
  out = *value;
  return {};
}
Status Parse(const std::string& text, CdiFeature& out);  // takes an old spelling too
template <template <typename...> typename C, typename T, typename... Rest>
Status Parse(const std::string& text, C<T, Rest...>& out) {
  T element{};
  NDP_TRY(Parse(text, element));
  out.insert(out.end(), element);
  return {};
}

inline doc::Value Show(const auto& value)
  requires std::is_convertible_v<decltype(value), doc::Value>
{
  return value;
}
doc::Value Show(Duration value);
doc::Value Show(const std::optional<Duration>& value);
doc::Value Show(const ListenAddress& value);
doc::Value Show(const XidSelection& value);
template <typename E>
  requires std::is_enum_v<E>
doc::Value Show(E value) {
  return Name(value);
}
template <template <typename...> typename C, typename T, typename... Rest>
doc::Value Show(const C<T, Rest...>& values)
  requires(!std::is_convertible_v<decltype(values), doc::Value>)
{
  doc::Value list = doc::Value::List();
  for (const T& value : values) list.Append(Show(value));
  return list;
}

// The names of CDI hooks that may be disabled.
const std::vector<std::string_view>& HookNames();

template <typename T>
std::vector<std::string_view> ChoicesOf(const T& /*value*/) {
  if constexpr (std::is_enum_v<T>) return AllNames<T>();
  return {};
}
template <template <typename...> typename C, typename T, typename... Rest>
std::vector<std::string_view> ChoicesOf(const C<T, Rest...>& /*value*/) {
  return ChoicesOf(T{});
}
inline std::vector<std::string_view> ChoicesOf(const std::set<std::string>&) { return HookNames(); }

}  // namespace ndp::config
