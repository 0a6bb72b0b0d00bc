// A YAML or JSON document as a tree of values.
//
//   doc::Value out = doc::Value::Map();
//   out.Set("cdiVersion", "0.7.0");
//   out.Set("devices", doc::Value::List());
//
// Plain data: copied freely, read by any thread.
#pragma once

#include <concepts>
#include <cstdint>
#include <initializer_list>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace ndp::doc {

// Readers refuse a document that is nested deeper.
inline constexpr int kMaxDepth = 64;

enum class Kind { kNull, kBool, kInt, kFloat, kString, kList, kMap };

// "a list", "a text": for messages.
std::string_view KindName(Kind kind);

class Value {
 public:
  struct Entry;

  // These are defined in value.cc, because Entry is not complete here yet.
  Value();  // null
  Value(const Value&);
  Value(Value&&) noexcept;
  Value& operator=(const Value&);
  Value& operator=(Value&&) noexcept;
  ~Value();
  // Implicit, so that a tree can be written down as it looks.
  Value(bool value);  // NOLINT(google-explicit-constructor)
  template <std::integral T>
    requires(!std::same_as<T, bool>)
  Value(T value) : Value(Integer{static_cast<std::int64_t>(value)}) {}  // NOLINT
  Value(double value);                                                  // NOLINT
  Value(std::string value);                                             // NOLINT
  Value(std::string_view value);                                        // NOLINT
  Value(const char* value);                                             // NOLINT
  Value(std::vector<Value> items);                                      // NOLINT

  static Value List();
  static Value Map();

  Kind kind() const { return kind_; }
  bool is_null() const { return kind_ == Kind::kNull; }
  bool is_list() const { return kind_ == Kind::kList; }
  bool is_map() const { return kind_ == Kind::kMap; }
  bool is_scalar() const { return !is_list() && !is_map(); }

  // From 1; 0 if the value was not read from YAML.
  int line() const { return line_; }
  void set_line(int line) { line_ = line; }

  // nullopt if the value is of another kind.
  std::optional<bool> AsBool() const;
  std::optional<std::int64_t> AsInt() const;
  std::optional<double> AsFloat() const;  // an integer too
  std::optional<std::string> AsString() const;

  // A scalar as it was written in YAML ("0x10", "yes"), or else in its usual form. Empty for null,
  // lists and maps.
  std::string Text() const;
  // Text() of the value with this key; empty if there is none.
  std::string TextAt(std::string_view key) const;
  void set_source_text(std::string text) { text_ = std::move(text); }

  // Empty if the value is not a list.
  const std::vector<Value>& items() const& { return items_; }
  std::vector<Value>& items() & { return items_; }
  void Append(Value value);

  // In the order of the document; empty if the value is not a map. The YAML reader keeps both of
  // two equal keys, so that its caller can report them.
  const std::vector<Entry>& entries() const& { return entries_; }
  std::vector<Entry>& entries() & { return entries_; }
  // The last entry with this key; null if there is none.
  const Value* Find(std::string_view key) const;
  Value* Find(std::string_view key);
  // The same, but null instead of no value, so that calls can be chained.
  const Value& At(std::string_view key) const&;
  // Replaces the value of the key, or adds the key at the end. Returns the stored value.
  Value& Set(std::string_view key, Value value);

  // These move the parts out of a temporary value. A reference would dangle in
  // `for (auto& item : Make().items())`.
  std::vector<Value> items() &&;
  std::vector<Entry> entries() &&;
  Value At(std::string_view key) &&;

  // Compares the data, not lines and spelling.
  friend bool operator==(const Value& a, const Value& b);

 private:
  struct Integer {
    std::int64_t value;
  };
  explicit Value(Integer integer);

  Kind kind_ = Kind::kNull;
  int line_ = 0;
  std::int64_t int_ = 0;  // a boolean too
  double float_ = 0;
  std::string text_;  // a string, or how another scalar was written
  std::vector<Value> items_;
  std::vector<Entry> entries_;
};

struct Value::Entry {
  std::string key;
  int line = 0;  // of the key
  Value value;

  friend bool operator==(const Entry& a, const Entry& b) {
    return a.key == b.key && a.value == b.value;
  }
};

// MapOf({{"kind", "Event"}, {"count", 1}})
Value MapOf(std::initializer_list<std::pair<std::string_view, Value>> entries);

}  // namespace ndp::doc
