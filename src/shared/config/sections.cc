#include "config/sections.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "config/enum_names.h"

namespace ndp::config {
namespace {

std::vector<NameRule> ReadRules(const Node& list, Naming& naming) {
  std::vector<NameRule> rules;
  for (const Node& item : list.Items()) {
    const Node pattern = item.At("pattern");
    const Node name = item.At("name");
    if (!pattern.set()) item.Fail("has no pattern: expected e.g. pattern: \"*A100*\"");
    if (!name.set()) item.Fail("has no name: expected e.g. name: nvidia.com/a100");
    NameRule rule{.where = item.where(),
                  .pattern = pattern.Text(),
                  .resource = CheckResourceName(name, name.Text())};
    if (naming.on && rule.pattern.empty()) pattern.Fail("empty: expected e.g. \"*A100*\"");
    const auto same = std::ranges::find(rules, rule.pattern, &NameRule::pattern);
    if (naming.on && same != rules.end()) {
      item.FailBoth(same->where, item.where(),
                    fmt::format("have the same pattern \"{}\": the first match wins, "
                                "so one of them never applies",
                                rule.pattern));
    }
    rules.push_back(std::move(rule));
  }
  if (naming.on) return rules;
  for (const NameRule& rule : rules) {
    naming.ignored.push_back(
        fmt::format("{}: \"{}\" as {}", rule.where.Text(), rule.pattern, rule.resource));
  }
  return {};
}

// One entry of a selector in the map form, {name: "*A100*", minMemory: 40Gi}.
Condition ReadProperty(const Node& node, std::string_view key) {
  const std::string text = node.NumberText();
  if (key == "name") {
    if (text.empty()) node.Fail("empty: expected a name or a pattern");
    return NamePattern{text};
  }
  if (key == "minMemory") {
    const auto bytes = ParseMemory(text);
    if (!bytes)
      node.Fail(fmt::format("\"{}\" is not a valid memory size: expected e.g. 40Gi", text));
    return MinMemory{bytes.value_or(0)};
  }
  const Condition condition = ParseCondition(text).value_or(NamePattern{});
  if (key == "index" && !std::holds_alternative<GpuIndex>(condition)) {
    node.Fail(fmt::format("\"{}\" is not an index: expected e.g. 0", text));
  } else if (key == "uuid" && !text.starts_with("GPU-")) {
    node.Fail(fmt::format("\"{}\" is not the UUID of a GPU: expected e.g. GPU-5f3a…", text));
  } else if (key == "pciBusId" && !std::holds_alternative<PciBusId>(condition)) {
    node.Fail(fmt::format("\"{}\" is not a PCI address: expected e.g. 0000:07:00.0", text));
  }
  return condition;
}

DeviceSelector ReadSelector(const Node& node) {
  DeviceSelector out{.where = node.where(), .conditions = {}};
  if (node.value().is_map()) {
    for (const doc::Value::Entry& entry : node.value().entries()) {
      out.conditions.push_back(ReadProperty(node.At(entry.key), entry.key));
    }
    if (out.conditions.empty()) {
      node.Fail("empty: expected one or more of index, uuid, pciBusId, name, minMemory");
    }
    return out;
  }
  const std::string text = node.NumberText();
  const auto condition = ParseCondition(text);
  if (!condition) {
    node.Fail(
        fmt::format("\"{}\" does not select a GPU: expected an index, a UUID (GPU-…), a PCI "
                    "bus ID, a name with a wildcard such as \"*A100*\", or a map such as "
                    "{{minMemory: 40Gi}}",
                    text));
  } else if (std::holds_alternative<MigIndex>(*condition) || text.starts_with("MIG-")) {
    node.Fail(fmt::format("\"{}\" is a MIG device: expected a whole GPU", text));
  }
  out.conditions.push_back(condition.value_or(NamePattern{}));
  return out;
}

}  // namespace

std::string CheckResourceName(const Node& node, std::string_view name) {
  constexpr std::string_view kPrefix = "nvidia.com/";
  constexpr std::size_t kMaxLength = 63;
  if (const std::string lower = ToLower(name);
      lower != name &&
      IsDns1123Subdomain(lower.substr(lower.starts_with(kPrefix) ? kPrefix.size() : 0))) {
    node.Fail(fmt::format(
        "invalid resource name \"{}\": expected lower case letters (did you mean \"{}\"?)", name,
        lower));
  }
  if (name.starts_with(kPrefix)) name.remove_prefix(kPrefix.size());
  std::string full = fmt::format("{}{}", kPrefix, name);
  if (full.size() > kMaxLength) {
    node.Fail(fmt::format("resource name \"{}\" has {} characters: expected at most {}", full,
                          full.size(), kMaxLength));
  } else if (!IsDns1123Subdomain(name)) {
    node.Fail(
        fmt::format("invalid resource name \"{}\": expected lower case letters, digits, '-' "
                    "and '.', e.g. nvidia.com/gpu or gpu.dev",
                    name));
  }
  return full;
}

NameRules ReadNameRules(const Node& section, Naming& naming) {
  return {.gpus = ReadRules(section.At("gpus"), naming),
          .mig = ReadRules(section.At("mig"), naming)};
}

Devices ReadDevices(const Node& section) {
  Devices out;
  std::map<std::string, Location> seen;
  for (const auto& [key, selectors] :
       {std::pair{"include", &out.include}, {"exclude", &out.exclude}}) {
    for (const Node& item : section.At(key).Items()) {
      DeviceSelector selector = ReadSelector(item);
      const auto [same, fresh] = seen.emplace(selector.Text(), item.where());
      if (!fresh) {
        item.FailBoth(same->second, item.where(),
                      fmt::format("select the same: {}", selector.Text()));
      }
      selectors->push_back(std::move(selector));
    }
  }
  return out;
}

std::map<std::uint64_t, XidClass> ReadMovedXids(const Node& section) {
  constexpr std::int64_t kMaxXid = 65535;
  std::map<std::uint64_t, XidClass> moved;
  std::map<std::int64_t, Location> seen;
  for (std::string_view name : AllNames<XidClass>()) {
    for (const Node& item : section.At(name).Items()) {
      const std::int64_t xid = item.Int();
      if (xid < 1 || xid > kMaxXid) {
        item.Fail(fmt::format("{}: expected an XID from 1 to {}", xid, kMaxXid));
      }
      const auto [at, fresh] = seen.emplace(xid, item.where());
      if (!fresh) {
        item.FailBoth(at->second, item.where(),
                      fmt::format("both name XID {}: expected it in one list", xid));
      }
      moved.emplace(static_cast<std::uint64_t>(xid), *FromName<XidClass>(name));
    }
  }
  return moved;
}

}  // namespace ndp::config
