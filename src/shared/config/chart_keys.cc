#include "config/chart_keys.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>

#include "base/one_line.h"
#include "base/suggest.h"
#include "base/text.h"
#include "chart_keys_json.h"
#include "config/file.h"
#include "config/option.h"
#include "doc/json.h"

namespace ndp::config {
namespace {

constexpr std::size_t kMaxKeyWarnings = 100;

const doc::Value& KnownChartKeys() {
  static const doc::Value keys = *doc::ParseJson(kChartKeysJson);
  return keys;
}

// The name of its definition in values.schema.json; empty for an unknown path.
std::string TypeOfValue(std::string_view path) { return KnownChartKeys().At(path).TextAt("kind"); }

bool IsConfigPath(const std::string& path) {
  return std::ranges::any_of(AllKeys(), [&](std::string_view key) {
    return key == path || key.starts_with(path + ".") || key.starts_with(path + "[");
  });
}

bool IsConfigName(std::string_view name) {
  return std::ranges::any_of(AllKeys(), [&](std::string_view key) {
    return std::ranges::count(Split(key, '.'), name) > 0;
  });
}

// What an unknown key was meant to be; empty if it is like no known one.
std::string HintForKey(const std::string& prefix, const std::string& name) {
  if (name.contains('.') && !TypeOfValue(prefix + std::string(Split(name, '.').front())).empty()) {
    return "write each part of the name on its own level";
  }
  constexpr char kInFile[] =
      "keys of the configuration file belong in the text of config.map.default, or in each "
      "existing file if you have any";
  if (IsConfigPath(prefix + name)) return kInFile;
  std::vector<std::string_view> siblings;
  std::string elsewhere;
  for (const doc::Value::Entry& known : KnownChartKeys().entries()) {
    if (known.value.TextAt("kind") == "ignored") continue;
    const std::string_view last = Split(known.key, '.').back();
    if (known.key == prefix + std::string(last)) siblings.push_back(last);
    if (last == name && elsewhere.empty()) elsewhere = known.key;
  }
  if (const auto nearest = Suggest(name, siblings)) {
    return fmt::format("did you mean {}{}?", prefix, *nearest);
  }
  if (!elsewhere.empty()) return fmt::format("did you mean {}?", elsewhere);
  if (IsConfigName(name)) return kInFile;
  // Only the top level is a place for anchors and the keys of other tools.
  if (prefix.empty()) return name.contains("\xC2\xA0") ? "it has a no-break space" : "";
  return "expected one of " +
         Join(std::vector<std::string>(siblings.begin(), siblings.end()), ", ");
}

void CheckValueType(const Node& node) {
  const doc::Value& value = node.value();
  const std::string type = TypeOfValue(node.where().key_path);
  const std::string text = ChartText(node.where().key_path, value);
  if (type == "flag") {
    if (!value.is_scalar() || (text != "true" && text != "false")) node.FailType("true or false");
  } else if (type == "path") {
    if (!value.Text().starts_with('/')) node.FailType("an absolute path");
  } else if (type == "list") {
    if (!value.is_list()) node.FailType("a list");
  } else if (type == "words") {
    if (value.is_map()) node.FailType("a list, or a text with commas");
  } else if (type == "text" || type == "port" || type == "count") {
    if (!value.is_scalar() || value.AsBool().has_value()) node.FailType("a text or a number");
  } else if (!value.is_map()) {
    node.FailType("a map");
  }
}

// Helm keeps only the last. A section is lost that way if two examples are joined.
void CheckRepeatedKeys(const doc::Value& map, const std::string& prefix, FirstError& errors) {
  std::map<std::string_view, const doc::Value::Entry*> seen;
  for (const doc::Value::Entry& entry : map.entries()) {
    const doc::Value::Entry* first = seen.emplace(entry.key, &entry).first->second;
    if (first == &entry || first->value == entry.value) continue;
    errors.Add(
        fmt::format("{}{} is given twice (lines {} and {}), and Helm drops the first: join them",
                    prefix, entry.key, first->line, entry.line));
  }
}

void CheckContainerResources(const doc::Value& map, const std::string& path, FirstError& errors) {
  for (const doc::Value::Entry& entry : map.entries()) {
    if (entry.key == "requests" || entry.key == "limits" || entry.key == "claims") continue;
    errors.Add(fmt::format("unknown key {}.{} (line {}): expected requests or limits", path,
                           OneLine(entry.key), entry.line));
  }
}

void CheckSection(const Node& section, const std::string& prefix, FirstError& errors,
                  ChartKeys& out) {
  for (const doc::Value::Entry& entry : section.value().entries()) {
    if (errors.error) return;
    const std::string path = prefix + entry.key;
    const std::string type = entry.key.contains('.') ? "" : TypeOfValue(path);
    if (type.empty()) {
      const std::string unknown =
          fmt::format("unknown key {} (line {})", OneLine(path), entry.line);
      const std::string hint = HintForKey(prefix, entry.key);
      if (!hint.empty()) errors.Add(fmt::format("{}: {}", unknown, hint));
      out.warnings.push_back(unknown + ": the chart ignores it");
      if (out.warnings.size() > kMaxKeyWarnings) {
        errors.Add(fmt::format("more than {} warnings; the first: {}", kMaxKeyWarnings,
                               out.warnings.front()));
      }
    } else if (type != "ignored" && !IsUnset(entry.value)) {
      const Node node = section.At(entry.key);
      CheckValueType(node);
      CheckRepeatedKeys(entry.value, path + ".", errors);
      if (type == "section") {
        CheckSection(node, path + ".", errors, out);
      } else {
        if (entry.key == "resources") CheckContainerResources(entry.value, path, errors);
        out.given.push_back(path);
      }
    }
  }
}

std::vector<std::string> SubchartKeys(const doc::Value& root) {
  const doc::Value& own_files = root.At("config").At("map");
  std::vector<std::string> keys;
  for (const doc::Value::Entry& entry : root.entries()) {
    const doc::Value* files = entry.value.At("config").Find("map");
    if (files == nullptr || !TypeOfValue(entry.key).empty()) continue;
    const bool is_anchor = !IsUnset(own_files) && *files == own_files;
    if (!is_anchor) keys.push_back(entry.key);
  }
  return keys;
}

}  // namespace

Result<std::string> FindSubchartKey(const doc::Value& root) {
  const std::vector<std::string> keys = SubchartKeys(root);
  if (keys.empty()) return std::string();
  FirstError errors;
  CheckRepeatedKeys(root, "", errors);
  if (keys.size() > 1) {
    errors.Add(fmt::format(
        "several keys have config.map, as for a subchart ({}); expected one: check the values "
        "below each of ndp's keys in a file of their own",
        OneLine(Join(keys, ", "))));
  }
  if (errors.error) return *errors.error;
  return keys.front();
}

KeysOf WhoseKeys(const doc::Value& root) {
  if (root.At("config").Find("map") != nullptr || !SubchartKeys(root).empty())
    return KeysOf::kChart;
  if (root.Find("kind") != nullptr) return KeysOf::kConfiguration;
  const bool has_version = root.Find("version") != nullptr;
  bool of_chart = false, of_file = has_version, of_both = false;
  for (const doc::Value::Entry& entry : root.entries()) {
    const std::string type = TypeOfValue(entry.key);
    if (type.empty() || type == "ignored") {
      of_file |= IsConfigPath(entry.key);
      of_chart |= entry.value.Find("map") != nullptr;  // a misspelt `config`
    } else if (!IsConfigPath(entry.key)) {
      // A key such as migStrategy may be a misplaced one of a configuration.
      if (!has_version && !IsConfigName(entry.key)) return KeysOf::kChart;
      of_chart = true;
    } else {
      of_both = true;
      for (const doc::Value::Entry& child : entry.value.entries()) {
        const std::string path = entry.key + "." + child.key;
        const bool in_chart = !TypeOfValue(path).empty() || path == "resources.limits" ||
                              path == "resources.requests";
        if (in_chart != IsConfigPath(path)) (in_chart ? of_chart : of_file) = true;
      }
    }
  }
  if (of_file) return of_chart ? KeysOf::kBoth : KeysOf::kConfiguration;
  if (of_chart) return KeysOf::kChart;
  return of_both ? KeysOf::kBoth : KeysOf::kConfiguration;
}

Result<ChartKeys> CheckChartKeys(const doc::Value& root) {
  FirstError errors;
  ChartKeys keys;
  const Node node(root, errors);
  if (node.set() && !root.is_map()) node.FailType("a map of chart values");
  CheckRepeatedKeys(root, "", errors);
  CheckSection(node, "", errors, keys);
  if (!keys.warnings.empty() && keys.given.empty()) {
    errors.Add("the file sets no value of ndp's chart: " + keys.warnings.front());
  }
  if (!keys.warnings.empty() && ChartText("strictValues", root.At("strictValues")) == "true") {
    errors.Add(keys.warnings.front() + " (refused by strictValues)");
  }
  if (errors.error) return *errors.error;
  return keys;
}

const doc::Value& UnsetChartValue(std::string_view path) {
  return KnownChartKeys().At(path).At("unset");
}

bool IsUnset(const doc::Value& value) {
  return value.Text().empty() && value.items().empty() && value.entries().empty();
}

std::string ChartText(std::string_view path, const doc::Value& value) {
  if (const auto flag = value.AsBool()) return *flag ? "true" : "false";
  if (const auto number = value.AsFloat()) return fmt::format("{}", *number);
  std::string text = value.Text();
  const std::string type = TypeOfValue(path);
  if (type == "flag") {
    text = ToLower(text);
    if (text == "y" || text == "n") return text == "y" ? "true" : "false";
  } else if (type == "words") {
    for (const doc::Value& item : value.items())
      text.append(text.empty() ? "" : ",").append(item.Text());
    std::erase(text, ' ');
  }
  return text;
}

}  // namespace ndp::config
