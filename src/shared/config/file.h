// The configuration file: its text, its keys, and a Node for each place in it.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "config/selector.h"
#include "doc/value.h"

namespace ndp::config {

// A part of the file that is not read.
struct DroppedKey {
  std::string message;
  std::string parent;  // its key path
  std::string meant;   // the known key that it looks like; empty: none
  doc::Value value;
};

struct KeyFindings {
  std::vector<std::string> unknown;   // with key path, line and the nearest known key
  std::vector<std::string> warnings;  // spelled in another case, or given twice
  std::vector<DroppedKey> dropped;
};

// Leaves only known keys in the document, each once and in its right spelling, so that readers need
// to look for exact keys only.
KeyFindings CanonicalizeKeys(doc::Value& root);

// Keeps the first error, so that readers can continue and need no error handling of their own.
struct FirstError {
  std::string prefix = {};  // "configuration file /c.yaml: "
  std::optional<Error> error = {};

  void Add(std::string_view message);
};

// A place in the configuration file. To read a value of the wrong type is an error with key path
// and line; it goes to FirstError, and the reader gets an empty value.
class Node {
 public:
  // Both must outlive the node.
  Node(const doc::Value& value, FirstError& errors, std::string key_path = {})
      : value_(&value), errors_(&errors), where_{std::move(key_path), value.line()} {}

  // False if the key is absent or null.
  bool set() const { return !value_->is_null(); }
  const doc::Value& value() const { return *value_; }
  const Location& where() const { return where_; }

  // The node at a path such as flags.plugin.mpsRoot below this one.
  Node At(std::string_view path) const;
  std::vector<Node> Items() const;
  std::string Text() const;  // of a number too, as it was written
  // Like Text, but an unquoted whole number is in its usual form: "4" for 4.0.
  std::string NumberText() const;
  bool Bool() const;
  std::int64_t Int() const;
  std::optional<std::int64_t> AsInt() const;  // without an error

  // `sharing.mps.resources[0].replicas (line 7): <message>`.
  void Fail(std::string_view message) const;
  // `…: expected <what>, got a list`.
  void FailType(std::string_view expected) const;
  // `<first place> and <second place> <message>`.
  void FailBoth(const Location& first, const Location& second, std::string_view message) const;

 private:
  const doc::Value* value_;
  FirstError* errors_;
  Location where_;
};

}  // namespace ndp::config
