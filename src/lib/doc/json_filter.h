// Drops the fields of a JSON text that its reader does not need, while the text arrives. So a list
// of many megabytes is never in memory, and ParseJson gets only a small part of it. Any thread.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "doc/value.h"

namespace ndp::doc {

// It follows only quotes and brackets, so it does not notice other mistakes in what it drops.
class JsonFilter {
 public:
  // `fields` has the keys to keep, as in the YAML `{kind, items: {metadata: {name, "a/*"}}}`. Null
  // keeps a whole value, and the fields of a list are those of its items. Must outlive the filter.
  // `split`: move each map of the third level, such as an item of `items`, from the text to
  // TakeItems(), and leave `{}`. Its fields must not be null.
  explicit JsonFilter(const Value& fields, bool split = false) : next_(&fields), split_(split) {}

  // The parts may be cut anywhere.
  void Add(std::string_view part);
  const std::string& kept() const { return kept_; }
  std::vector<std::string> TakeItems() { return std::move(items_); }
  // Of the text and the items.
  std::size_t size() const { return kept_.size() + items_size_; }
  // Whether the text so far ends inside a map or a list.
  bool unfinished() const { return depth_ > 0 || !open_.empty(); }

 private:
  enum class Mode { kChoose, kKeep, kDrop };
  std::size_t PassValue(std::string_view part);
  void Choose(char c);
  void OnKey();
  void MoveItem();

  std::string kept_;
  std::vector<std::string> items_;
  std::size_t items_size_ = 0, item_begin_ = 0;
  const Value* next_;               // the fields of the next value
  std::vector<const Value*> open_;  // those of the maps and lists around it
  const bool split_;
  Mode mode_ = next_->is_null() ? Mode::kKeep : Mode::kChoose;
  std::size_t depth_ = 0;                    // in a value that is kept or dropped whole
  std::size_t key_begin_ = 0, key_end_ = 0;  // the quotes of the last string in kept_
  bool in_string_ = false, escaped_ = false;
};

// For tests, because a dropped field looks like an absent one. After this call, the program aborts
// if it looks in `filtered`, or in a copy of any part, for a missing key that `fields` does not
// keep. `unlisted`: a key that counts as not kept, to show that the check works.
void ForbidDroppedReads(const Value& fields, Value& filtered, std::string_view unlisted = "");

}  // namespace ndp::doc
