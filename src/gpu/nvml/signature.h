// What the parameters of an NVML function mean, worked out from their types. With that, one piece
// of code records and replays every function of Library.
#pragma once

#include <array>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>
#include <type_traits>

#include "nvml/abi.h"

namespace ndp::nvml {

struct Parameter {
  enum class Kind : std::uint8_t {
    kNumber,
    kHandle,
    kText,
    kStruct,   // the driver only reads it
    kTextOut,  // the next parameter is its size
    kNumberOut,
    kHandleOut,
    kStructOut,
  };
  Kind kind = Kind::kNumber;
  std::int8_t count = -1;       // for a list: the parameter that has its length
  std::uint16_t size = 0;       // of the value, or of one item that it points to
  std::uint16_t input = 0;      // how many bytes at the start of a struct the caller sets
  std::int16_t handle_at = -1;  // offsets in a struct
  std::int16_t uuid_at = -1;
};
using Signature = std::span<const Parameter>;

// The arguments of a call. The replay takes them from registers, and x86-64 has six for that.
using Words = std::array<std::uintptr_t, 6>;

template <typename T>
std::uintptr_t ToWord(T value) {
  if constexpr (std::is_pointer_v<T>) {
    return reinterpret_cast<std::uintptr_t>(value);
  } else {
    return static_cast<std::uintptr_t>(value);
  }
}

template <typename T>
concept IsHandle = std::same_as<T, abi::Device> || std::same_as<T, abi::EventSet> ||
                   std::same_as<T, abi::GpuInstance> || std::same_as<T, abi::ComputeInstance> ||
                   std::same_as<T, abi::GpmSample>;

template <typename T>
consteval Parameter StructParameter() {
  Parameter out{.kind = Parameter::Kind::kStructOut, .size = sizeof(T)};
  if constexpr (std::same_as<T, abi::FieldValue>) {
    out.input = offsetof(T, timestamp);
  } else if constexpr (requires { &T::version; }) {
    // Padding has random bytes, so in such a struct only the version counts.
    out.input = std::has_unique_object_representations_v<T> ? sizeof(T) : sizeof(T::version);
  }
  if constexpr (std::same_as<T, abi::GpmMetrics>) {
    out.size = offsetof(T, metrics) + abi::kGpmMetricsAsked * sizeof(abi::GpmMetric);
  }
  if constexpr (requires(T value) { requires IsHandle<decltype(value.device)>; }) {
    out.handle_at = offsetof(T, device);
  }
  if constexpr (requires { &T::cluster_uuid; }) out.uuid_at = offsetof(T, cluster_uuid);
  return out;
}

template <typename T>
consteval Parameter ParameterOf() {
  using enum Parameter::Kind;
  using Item = std::remove_pointer_t<T>;
  if constexpr (std::integral<T>) {
    return {.kind = kNumber, .size = sizeof(T)};
  } else if constexpr (IsHandle<T>) {
    return {.kind = kHandle};
  } else if constexpr (std::same_as<T, const char*>) {
    return {.kind = kText};
  } else if constexpr (std::same_as<T, char*>) {
    return {.kind = kTextOut, .size = 1};
  } else if constexpr (IsHandle<Item>) {
    return {.kind = kHandleOut, .size = sizeof(void*)};
  } else if constexpr (std::is_pointer_v<T> && std::is_const_v<Item>) {
    return {.kind = kStruct, .size = sizeof(Item), .input = sizeof(Item)};
  } else if constexpr (std::is_pointer_v<T> && std::integral<Item>) {
    return {.kind = kNumberOut, .size = sizeof(Item)};
  } else {
    static_assert(std::is_pointer_v<T> && std::is_class_v<Item>,
                  "recordings do not know this kind of parameter");
    return StructParameter<Item>();
  }
}

// Structs or handles beside an `unsigned*` are a list, and that is their number.
template <typename... Params>
consteval auto SignatureOf() {
  using enum Parameter::Kind;
  constexpr int kCount = sizeof...(Params);
  static_assert(sizeof...(Params) <= Words().size());
  std::array<Parameter, sizeof...(Params)> all{ParameterOf<Params>()...};
  const std::array<bool, sizeof...(Params)> counts{std::same_as<Params, unsigned*>...};
  const std::array<bool, sizeof...(Params)> fields{std::same_as<Params, abi::FieldValue*>...};
  for (int i = 0; i < kCount; ++i) {
    const bool may_be_list = all[i].kind == kStructOut || all[i].kind == kHandleOut;
    if (all[i].kind == kTextOut || (may_be_list && i + 1 < kCount && counts[i + 1])) {
      all[i].count = static_cast<std::int8_t>(i + 1);
    } else if (fields[i] || (may_be_list && i > 0 && counts[i - 1])) {
      all[i].count = static_cast<std::int8_t>(i - 1);
    }
  }
  return all;
}

// Sees all that this process asks of NVML. Any thread.
class CallObserver {
 public:
  virtual ~CallObserver() = default;
  // The library has this function.
  virtual void Found(const char* function) = 0;
  // Both on the thread that calls. After does not come if the driver hangs or crashes.
  virtual void Before(const char* function, Signature signature, const Words& arguments) = 0;
  virtual void After(int status) = 0;
  virtual void Explained(int status, std::string_view text) = 0;
};

// Null unless a recording runs. It is set before any thread starts.
inline CallObserver* call_observer = nullptr;

}  // namespace ndp::nvml
