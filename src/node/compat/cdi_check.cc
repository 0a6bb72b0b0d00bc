#include "compat/cdi_check.h"

#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <utility>

#include "base/text.h"
#include "cdi/spec.h"

namespace ndp::compat {
namespace {

// A key of the specification's maps. `type` is another map, a scalar of Expectation, or "[]" and
// one of these.
struct CdiKey {
  std::string_view map, key, type;
  enum : char {
    kOptional,
    kRequired,
    kUnique
  } need = kOptional;           // kUnique: required, and within its list
  std::string_view since = {};  // the cdiVersion
};
constexpr CdiKey kCdiKeys[] = {
    {"spec", "cdiVersion", "version", CdiKey::kRequired},
    {"spec", "kind", "kind", CdiKey::kRequired},
    {"spec", "annotations", "annotations", {}, "0.6.0"},
    {"spec", "devices", "[]device", CdiKey::kRequired},
    {"spec", "containerEdits", "edits"},
    {"device", "name", "name", CdiKey::kUnique},
    {"device", "annotations", "annotations", {}, "0.6.0"},
    {"device", "containerEdits", "edits", CdiKey::kRequired},
    {"edits", "env", "[]variable"},
    {"edits", "deviceNodes", "[]node"},
    {"edits", "netDevices", "[]net", {}, "1.1.0"},
    {"edits", "hooks", "[]hook"},
    {"edits", "mounts", "[]mount"},
    {"edits", "intelRdt", "rdt", {}, "0.7.0"},
    {"edits", "additionalGids", "[]unsigned", {}, "0.7.0"},
    {"node", "path", "text", CdiKey::kRequired},
    {"node", "hostPath", "text", {}, "0.5.0"},
    {"node", "type", "b|c|u|p"},
    {"node", "major", "number"},
    {"node", "minor", "number"},
    {"node", "fileMode", "unsigned"},
    {"node", "permissions", "permissions"},
    {"node", "uid", "unsigned"},
    {"node", "gid", "unsigned"},
    {"net", "hostInterfaceName", "text", CdiKey::kUnique},
    {"net", "name", "text", CdiKey::kUnique},
    {"hook", "hookName", "prestart|createRuntime|createContainer|startContainer|poststart|poststop",
     CdiKey::kRequired},
    {"hook", "path", "text", CdiKey::kRequired},
    {"hook", "args", "[]text"},
    {"hook", "env", "[]variable"},
    {"hook", "timeout", "number"},
    {"mount", "hostPath", "text", CdiKey::kRequired},
    {"mount", "containerPath", "text", CdiKey::kRequired},
    {"mount", "options", "[]text"},
    {"mount", "type", "text", {}, "0.4.0"},
    {"rdt", "closID", "directory"},
    {"rdt", "l3CacheSchema", "text"},
    {"rdt", "memBwSchema", "text"},
    {"rdt", "schemata", "[]text", {}, "1.1.0"},
    {"rdt", "enableMonitoring", "bool", {}, "1.1.0"},
};

bool IsEmpty(const doc::Value& value) {
  return value.Text().empty() && value.items().empty() &&
         std::ranges::all_of(value.entries(), IsEmpty, &doc::Value::Entry::value);
}

bool AreAnnotations(const doc::Value& value) {
  std::size_t bytes = 0;
  for (const doc::Value::Entry& entry : value.entries()) {
    const auto parts = Split(entry.key, '/');
    if (parts.empty() || parts.size() > 2 || !entry.value.AsString()) return false;
    if (parts.size() == 2 && !IsDns1123Subdomain(ToLower(parts[0]))) return false;
    const std::string_view name = parts.back();
    if (name.size() > 63 || name.contains(':') || !cdi::IsValidName(name, true)) return false;
    bytes += entry.key.size() + entry.value.Text().size();
  }
  return value.is_map() && bytes <= 256U << 10;
}

// Whether the value has the type, and what that means.
std::pair<bool, std::string_view> Expectation(std::string_view type, const doc::Value& value,
                                              std::string_view version) {
  const std::string text = value.Text();
  const auto number = value.AsInt();
  if (type == "annotations") return {AreAnnotations(value), "annotations as Kubernetes has them"};
  if (type == "number") return {number.has_value(), "a number"};
  if (type == "unsigned")
    return {number && std::in_range<std::uint32_t>(*number), "a number from 0 to 4294967295"};
  if (type == "bool") return {value.AsBool().has_value(), "true or false"};
  if (type == "text" || !value.AsString()) return {value.AsString().has_value(), "a text"};
  if (type == "version") {
    constexpr std::string_view kVersions = "0.3.0|0.4.0|0.5.0|0.6.0|0.7.0|0.8.0|1.0.0|1.1.0";
    return {std::ranges::count(Split(kVersions, '|'), version) > 0, kVersions};
  }
  if (type == "variable") return {text.contains('=') && !text.starts_with('='), "KEY=value"};
  if (type == "permissions") {
    return {text == "none" || text.find_first_not_of("rwm") == std::string::npos,
            "only r, w and m"};
  }
  if (type == "directory") {
    return {text.size() < 4096 && text != "." && text != ".." &&
                text.find_first_of("/\n") == std::string::npos,
            "the name of a directory"};
  }
  if (type == "name") {
    return {cdi::IsValidName(text, true) && (text[0] > '9' || version >= "0.5.0"),
            "letters, digits and ._-: (a digit at the start needs cdiVersion 0.5.0)"};
  }
  if (type == "kind") {
    const auto parts = Split(text, '/');
    return {parts.size() == 2 && cdi::IsValidName(parts[0], false) &&
                cdi::IsValidName(parts[1], false) &&
                (!parts[1].contains('.') || version >= "0.6.0"),
            "vendor/class (a dot in the class needs cdiVersion 0.6.0)"};
  }
  return {std::ranges::count(Split(type, '|'), text) > 0, type};
}

// `names`: the unique values of the list that `value` is in.
Status CheckCdi(const doc::Value& value, std::string_view key, std::string_view type,
                std::string_view version,
                std::set<std::pair<std::string_view, std::string>>& names) {
  const auto bad = [&](const std::string& what) {
    return Error(Code::kInvalidArgument, fmt::format("line {}: {}: {}", value.line(), key, what));
  };
  if (type.starts_with("[]")) {
    if (!value.is_list()) return bad("expected a list");
    std::set<std::pair<std::string_view, std::string>> own;
    for (const doc::Value& item : value.items())
      NDP_TRY(CheckCdi(item, key, type.substr(2), version, own));
    return {};
  }
  if (std::ranges::count(kCdiKeys, type, &CdiKey::map) == 0) {
    const auto [fits, expected] = Expectation(type, value, version);
    if (fits) return {};
    return bad(fmt::format("'{}' is not valid; expected {}", value.Text(), expected));
  }
  if (!value.is_map()) return bad("expected a map");
  for (const doc::Value::Entry& entry : value.entries()) {
    const auto is_it = [&](const CdiKey& each) {
      return each.map == type && each.key == entry.key;
    };
    if (std::ranges::none_of(kCdiKeys, is_it)) return bad("unknown key " + entry.key);
  }
  for (const CdiKey& each : kCdiKeys) {
    if (each.map != type) continue;
    const doc::Value& child = value.At(each.key);
    if (IsEmpty(child)) {
      if (each.need != CdiKey::kOptional)
        return bad(fmt::format("{} is missing or empty", each.key));
      if (child.entries().empty()) continue;
    }
    if (version < each.since)
      return bad(fmt::format("{} needs cdiVersion {}", each.key, each.since));
    NDP_TRY(CheckCdi(child, each.key, each.type, version, names));
    if (each.need == CdiKey::kUnique && !names.emplace(each.key, child.Text()).second)
      return bad(child.Text() + " appears twice");
  }
  return {};
}

}  // namespace

Status CheckCdiSpec(const doc::Value& spec) {
  std::set<std::pair<std::string_view, std::string>> names;
  std::string version = spec.TextAt("cdiVersion");
  if (version.starts_with('v')) version.erase(0, 1);
  return CheckCdi(spec, "the file", "spec", version, names);
}

}  // namespace ndp::compat
