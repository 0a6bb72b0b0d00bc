#include "config/file.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cctype>
#include <cmath>
#include <map>

#include "base/one_line.h"
#include "base/text.h"
#include "config/option.h"

namespace ndp::config {
namespace {

// The names that may stand below a key path; "[]" in the path stands for any element of a list.
std::vector<std::string_view> ChildrenOf(std::string_view path) {
  std::vector<std::string_view> names;
  for (std::string_view key : AllKeys()) {
    if (!path.empty()) {
      if (!key.starts_with(path) || !key.substr(path.size()).starts_with('.')) continue;
      key.remove_prefix(path.size() + 1);
    }
    const std::string_view name = key.substr(0, key.find_first_of(".["));
    if (std::ranges::find(names, name) == names.end()) names.push_back(name);
  }
  return names;
}

// Where a key belongs that stands under the wrong parent; empty if it is not known.
std::string PathOf(std::string_view name) {
  static const auto paths = [] {
    std::map<std::string, std::string> by_name;
    for (const std::string_view key : AllKeys()) {
      for (std::string_view part : Split(key, '.')) {
        part = part.substr(0, part.find('['));
        by_name.emplace(ToLower(part), std::string(key.begin(), part.end()));
      }
    }
    return by_name;
  }();
  const auto found = paths.find(ToLower(name));
  return found == paths.end() ? "" : found->second;
}

void AddUnknown(doc::Value::Entry& entry, const std::string& path,
                const std::vector<std::string_view>& names, KeyFindings& out) {
  const std::string parent = path.empty() ? "" : path + ".";
  // For mig_strategy, and for keys that are indented with no-break spaces.
  std::string letters = entry.key;
  std::erase_if(letters, [](unsigned char c) { return std::isalnum(c) == 0; });
  const auto nearest = Nearest(letters, names);
  const std::string meant = nearest ? parent + std::string(*nearest) : PathOf(letters);
  std::string hint = meant.empty() ? fmt::format("expected one of {}", fmt::join(names, ", "))
                                   : fmt::format("did you mean {}?", meant);
  if (entry.key == "mig-configs") {
    hint = "MIG layouts belong in a file of their own, which mig.configFile names";
  }
  out.unknown.push_back(fmt::format(
      "unknown key {}{} (line {}): {}{}", parent, entry.key.empty() ? "\"\"" : OneLine(entry.key),
      entry.line, hint, entry.key.contains("\xC2\xA0") ? " It has a no-break space" : ""));
  out.dropped.push_back(
      {out.unknown.back(), path, std::string(Split(meant, '.').back()), std::move(entry.value)});
}

// `known` is the path as in AllKeys(), `path` the same for people.
void VisitKeys(doc::Value& value, const std::string& known, const std::string& path,
               KeyFindings& out) {
  for (std::size_t i = 0; i < value.items().size(); ++i) {
    VisitKeys(value.items()[i], known + "[]", fmt::format("{}[{}]", path, i), out);
  }
  if (value.entries().empty()) return;
  const std::vector<std::string_view> names = ChildrenOf(known);
  if (names.empty()) return;  // the value belongs to the option
  std::vector<doc::Value::Entry> kept;
  for (doc::Value::Entry& entry : value.entries()) {
    const std::string parent = path.empty() ? "" : path + ".";
    const auto name = std::ranges::find_if(
        names, [&](std::string_view it) { return EqualsIgnoreCase(it, entry.key); });
    if (name == names.end()) {
      AddUnknown(entry, path, names, out);
      continue;
    }
    if (entry.key != *name) {
      out.warnings.push_back(fmt::format("{}{} (line {}) is read as {}: correct the spelling",
                                         parent, entry.key, entry.line, *name));
      entry.key = *name;
    }
    const std::string here = parent + entry.key;
    const auto earlier = std::ranges::find(kept, entry.key, &doc::Value::Entry::key);
    if (earlier != kept.end()) {
      out.warnings.push_back(fmt::format("{} is given twice (lines {} and {}): the last one counts",
                                         here, earlier->line, entry.line));
      // Two names in one entry mean that the dash of the second entry is missing.
      if (!earlier->value.is_scalar() || entry.key == "name") {
        out.dropped.push_back({out.warnings.back(), path, entry.key, std::move(earlier->value)});
      }
      kept.erase(earlier);
    }
    VisitKeys(entry.value, known.empty() ? entry.key : known + "." + entry.key, here, out);
    kept.push_back(std::move(entry));
  }
  value.entries() = std::move(kept);
}

}  // namespace

KeyFindings CanonicalizeKeys(doc::Value& root) {
  KeyFindings out;
  VisitKeys(root, "", "", out);
  return out;
}

void FirstError::Add(std::string_view message) {
  if (!error) error = Error(Code::kInvalidArgument, fmt::format("{}{}", prefix, message));
}

Node Node::At(std::string_view path) const {
  static const doc::Value nothing;
  Node at = *this;
  for (std::string_view key : Split(path, '.')) {
    if (at.set() && !at.value_->is_map()) at.FailType("a map");
    const auto& entries = at.value_->entries();
    const auto entry = std::ranges::find(entries, key, &doc::Value::Entry::key);
    if (entry != entries.end()) at.where_.line = entry->line;
    at.value_ = entry != entries.end() ? &entry->value : &nothing;
    if (!at.where_.key_path.empty()) at.where_.key_path += '.';
    at.where_.key_path += key;
  }
  return at;
}

std::vector<Node> Node::Items() const {
  if (set() && !value_->is_list()) FailType("a list");
  std::vector<Node> nodes;
  for (const doc::Value& item : value_->items()) {
    nodes.emplace_back(item, *errors_, fmt::format("{}[{}]", where_.key_path, nodes.size()));
  }
  return nodes;
}

std::string Node::Text() const {
  if (!set() || !value_->is_scalar() || value_->kind() == doc::Kind::kBool) FailType("a text");
  return value_->Text();
}

std::string Node::NumberText() const {
  const auto number = AsInt();
  return number ? std::to_string(*number) : Text();
}

std::optional<std::int64_t> Node::AsInt() const {
  constexpr double kExact = 1e15;
  const auto number = value_->AsFloat();
  if (!number || std::abs(*number) > kExact || std::trunc(*number) != *number) {
    return value_->AsInt();
  }
  return static_cast<std::int64_t>(*number);
}

bool Node::Bool() const {
  // NVIDIA's programs read these two letters as booleans.
  if (const std::string text = ToLower(value_->Text()); text == "y" || text == "n") {
    return text == "y";
  }
  const auto value = value_->AsBool();
  if (!value) FailType("true or false");
  return value.value_or(false);
}

std::int64_t Node::Int() const {
  const auto value = AsInt();
  const bool digits = value_->kind() == doc::Kind::kString && ParseSigned(value_->Text());
  if (!value)
    FailType(digits ? "a whole number without quotes or leading zeros" : "a whole number");
  return value.value_or(0);
}

void Node::Fail(std::string_view message) const {
  const std::string at =
      where_.key_path.empty() ? fmt::format("line {}", where_.line) : where_.Text();
  errors_->Add(fmt::format("{}: {}", at, message));
}

void Node::FailType(std::string_view expected) const {
  std::string got(doc::KindName(value_->kind()));
  if (value_->is_scalar() && set()) got += fmt::format(" \"{}\"", value_->Text());
  Fail(fmt::format("expected {}, got {}", expected, got));
}

void Node::FailBoth(const Location& first, const Location& second, std::string_view message) const {
  errors_->Add(fmt::format("{} and {} {}", first.Text(), second.Text(), message));
}

}  // namespace ndp::config
