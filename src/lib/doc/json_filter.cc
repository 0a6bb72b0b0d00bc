#include "doc/json_filter.h"

#include "base/text.h"

namespace ndp::doc {

constexpr std::size_t kItemLevel = 3;

void JsonFilter::Add(std::string_view part) {
  while (!part.empty()) {
    if (mode_ == Mode::kChoose) {
      Choose(part.front());
      part.remove_prefix(1);
      continue;
    }
    const std::size_t size = PassValue(part);
    if (mode_ == Mode::kKeep) kept_ += part.substr(0, size);
    part.remove_prefix(size);
    if (part.empty()) return;
    if (std::exchange(mode_, Mode::kChoose) == Mode::kKeep) continue;
    // One comma goes with a dropped field: the one after it, or else the one before it.
    if (part.front() == ',') {
      part.remove_prefix(1);
    } else if (kept_.ends_with(',')) {
      kept_.pop_back();
    }
  }
}

// Returns how much of the part belongs to the current value. Nearly all text passes only here.
std::size_t JsonFilter::PassValue(std::string_view part) {
  const char* const end = part.data() + part.size();
  for (const char* at = part.data(); at != end; ++at) {
    if (escaped_) {
      escaped_ = false;
    } else if (in_string_) {
      while (at != end && *at != '"' && *at != '\\') ++at;
      if (at == end) break;
      in_string_ = escaped_ = *at == '\\';
    } else if (*at == '"') {
      in_string_ = true;
    } else if (*at == '{' || *at == '[') {
      ++depth_;
    } else if (*at == '}' || *at == ']' || *at == ',') {
      if (depth_ == 0) return static_cast<std::size_t>(at - part.data());
      if (*at != ',') --depth_;
    }
  }
  return part.size();
}

void JsonFilter::Choose(char c) {
  if (escaped_) {
    escaped_ = false;
  } else if (c == '"') {
    in_string_ = !in_string_;
    (in_string_ ? key_begin_ : key_end_) = kept_.size();
  } else if (in_string_) {
    escaped_ = c == '\\';
  } else if (c == '{' || c == '[') {
    open_.push_back(next_);
    key_end_ = 0;  // a key is inside its map
    if (open_.size() == kItemLevel) item_begin_ = kept_.size();
    if (std::cmp_greater(open_.size(), kMaxDepth)) mode_ = Mode::kKeep;  // for ParseJson to refuse
  } else if (!open_.empty()) {
    if (c == ':' && key_begin_ < key_end_) return OnKey();
    if (c == ',') next_ = open_.back();
    if (c == '}' && split_ && open_.size() == kItemLevel) MoveItem();
    if (c == '}' || c == ']') open_.pop_back();
  }
  kept_ += c;
}

void JsonFilter::MoveItem() {
  items_size_ += items_.emplace_back(kept_.substr(item_begin_) + '}').size();
  kept_.resize(item_begin_ + 1);
  key_end_ = 0;  // the last string has left kept_
}

void JsonFilter::OnKey() {
  const std::string_view key =
      std::string_view(kept_).substr(key_begin_ + 1, std::exchange(key_end_, 0) - key_begin_ - 1);
  for (const Value::Entry& field : open_.back()->entries()) {
    if (field.key.contains('*') ? !WildcardMatch(field.key, key) : field.key != key) continue;
    next_ = &field.value;
    if (next_->is_null()) mode_ = Mode::kKeep;
    kept_ += ':';
    return;
  }
  if (key.contains('\\')) {  // it may be a wanted key in another spelling
    mode_ = Mode::kKeep;
    kept_ += ':';
    return;
  }
  mode_ = Mode::kDrop;
  kept_.resize(key_begin_);
  kept_.resize(kept_.find_last_not_of(" \t\r\n") + 1);
}

// The source text of a map is otherwise unused, so the check makes no value larger. Value::Find
// reads it.
void ForbidDroppedReads(const Value& fields, Value& filtered, std::string_view unlisted) {
  if (fields.is_null()) return;
  for (Value& item : filtered.items()) ForbidDroppedReads(fields, item, unlisted);
  if (!filtered.is_map()) return;
  std::string kept = " ";
  for (const Value::Entry& field : fields.entries()) {
    if (field.key != unlisted) kept += field.key + " ";
    for (Value::Entry& entry : filtered.entries()) {
      if (WildcardMatch(field.key, entry.key))
        ForbidDroppedReads(field.value, entry.value, unlisted);
    }
  }
  filtered.set_source_text(std::move(kept));
}

}  // namespace ndp::doc
