#include "config/mig_configs.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <set>
#include <utility>

#include "base/one_line.h"
#include "base/text.h"
#include "config/file.h"
#include "config/load.h"
#include "doc/json.h"
#include "doc/yaml.h"

namespace ndp::config {
namespace {

// Far more than any GPU has. The planner says what fits.
constexpr std::int64_t kMaxMigCount = 64;
// Room for as many values as the YAML reader takes.
constexpr std::size_t kMaxLayoutsBytes = 2 << 20;

// Removes a number and its unit, such as "3g.", from the front. 0 if the text begins otherwise.
unsigned TakeAmount(std::string_view& text, std::string_view unit) {
  const std::size_t digits = text.find_first_not_of("0123456789");
  if (digits > 4 || !text.substr(digits).starts_with(unit)) return 0;
  const auto amount = static_cast<unsigned>(ParseUnsigned(text.substr(0, digits)).value_or(0));
  if (amount > 0) text.remove_prefix(digits + unit.size());
  return amount;
}

std::optional<MigDeviceCount> ParseMigDevice(std::string_view text) {
  const unsigned compute_slices = TakeAmount(text, "c.");
  const std::string profile(text);
  const unsigned slices = TakeAmount(text, "g.");
  if (slices == 0 || compute_slices > slices || TakeAmount(text, "gb") == 0) return std::nullopt;
  if (!text.empty() && (text.size() < 2 || (text[0] != '+' && text[0] != '-'))) return std::nullopt;
  return MigDeviceCount{profile, compute_slices == 0 ? slices : compute_slices};
}

// A misspelt filter, or a missing dash between two entries, would change other GPUs.
void CheckMigKeys(const Node& node, const std::vector<std::string_view>& known) {
  if (!node.value().is_map()) return node.FailType(fmt::format("{}", fmt::join(known, ", ")));
  std::set<std::string_view> seen;
  for (const doc::Value::Entry& entry : node.value().entries()) {
    if (std::ranges::count(known, entry.key) == 0) {
      node.Fail(fmt::format("unknown key \"{}\" in line {}: expected one of {}", entry.key,
                            entry.line, fmt::join(known, ", ")));
    } else if (!seen.insert(entry.key).second) {
      node.Fail(fmt::format("{} is given again in line {}", entry.key, entry.line));
    }
  }
}

std::vector<PciIdFilter> ReadPciFilters(const Node& node) {
  if (node.value().is_scalar() && node.value().Text().empty()) return {};
  std::vector<PciIdFilter> filters;
  for (const Node& item : node.value().is_list() ? node.Items() : std::vector{node}) {
    const std::string text = ToLower(item.Text());
    std::vector<std::optional<std::uint64_t>> ids;
    for (const std::string_view part : Split(text, ':')) {
      ids.push_back(part.starts_with("0x") ? ParseHex(part) : ParseUnsigned(part));
    }
    const auto is_id = [](const auto& id) { return id && *id <= 0xFFFFFFFF; };
    if (ids.empty() || ids.size() > 2 || !std::ranges::all_of(ids, is_id)) {
      item.Fail(fmt::format("\"{}\" is not a PCI device and vendor ID: expected e.g. 0x233010DE",
                            item.Text()));
      continue;
    }
    ids.resize(2);
    filters.push_back({*ids[0], ids[1]});
  }
  return filters;
}

std::vector<MigDeviceCount> ReadMigDevices(const Node& node, FirstError& errors) {
  if (node.set() && !node.value().is_map()) node.FailType("a map such as {1g.10gb: 7}");
  std::vector<MigDeviceCount> devices;
  // Of two equal keys the last one counts, as in mig-parted.
  std::map<std::string_view, const doc::Value*> last;
  for (const doc::Value::Entry& entry : node.value().entries()) last[entry.key] = &entry.value;
  for (const doc::Value::Entry& entry : node.value().entries()) {
    if (last[entry.key] != &entry.value) continue;
    const Node item(entry.value, errors, node.where().key_path + "." + entry.key);
    auto device = ParseMigDevice(entry.key);
    const std::int64_t count = item.Int();
    if (!device) {
      item.Fail("not a MIG profile: expected e.g. 1g.10gb, 1g.10gb+me or 1c.3g.40gb");
    } else if (count < 0 || count > kMaxMigCount) {
      item.Fail(fmt::format("{}: expected the number of these devices on one GPU", count));
    } else if (count > 0) {
      device->count = static_cast<unsigned>(count);
      devices.push_back(*std::move(device));
    }
  }
  return devices;
}

MigEntry ReadMigEntry(const Node& node, FirstError& errors) {
  CheckMigKeys(node, {"device-filter", "devices", "mig-enabled", "mig-devices"});
  MigEntry entry{.where = node.where(),
                 .filters = ReadPciFilters(node.At("device-filter")),
                 .enabled = node.At("mig-enabled").Bool(),
                 .devices = ReadMigDevices(node.At("mig-devices"), errors)};
  if (const Node gpus = node.At("devices"); gpus.value().is_list()) {
    entry.indices.emplace();
    for (const Node& item : gpus.Items()) {
      entry.indices->push_back(item.Int());
      if (entry.indices->back() < 0) item.FailType("the index of a GPU");
    }
  } else if (gpus.value().Text() != "all") {
    gpus.FailType("all, or a list of indices such as [0, 1]");
  }
  if (entry.enabled && !node.At("mig-devices").set()) {
    node.Fail("has no mig-devices: expected e.g. mig-devices: {1g.10gb: 7}, or {} for none");
  } else if (!entry.enabled && !entry.devices.empty()) {
    node.Fail("has mig-devices, but mig-enabled is false");
  }
  return entry;
}

std::optional<MigLayout> DefaultMigLayout(const std::string& name) {
  if (name == "all-balanced") return MigLayout{.kind = MigLayout::Kind::kBalanced};
  if (name == "all-disabled" || name == "all-enabled") {
    return MigLayout{.entries = {{.enabled = name == "all-enabled"}}};
  }
  if (!name.starts_with("all-")) return std::nullopt;
  std::string profile = name.substr(4);
  // A label cannot have a plus sign.
  if (const std::size_t at = profile.find("gb."); at != std::string::npos) profile[at + 2] = '+';
  const auto device = ParseMigDevice(profile);
  if (!device || device->profile != profile) return std::nullopt;
  return MigLayout{.kind = MigLayout::Kind::kOneProfile, .profile = profile};
}

doc::Value MigEntryDocument(const MigEntry& entry) {
  doc::Value filters = doc::Value::List();
  for (const PciIdFilter& filter : entry.filters) {
    filters.Append(filter.subsystem_id ? fmt::format("{:#x}:{:#x}", filter.id, *filter.subsystem_id)
                                       : fmt::format("{:#x}", filter.id));
  }
  doc::Value gpus = "all";
  if (entry.indices) gpus = std::vector<doc::Value>(entry.indices->begin(), entry.indices->end());
  // The file may have had one device in two spellings, such as 3g.40gb and 3c.3g.40gb.
  std::map<std::string, unsigned> counts;
  for (const MigDeviceCount& device : entry.devices) {
    counts[fmt::format("{}c.{}", device.compute_slices, device.profile)] += device.count;
  }
  doc::Value devices = doc::Value::Map();
  for (const auto& [name, count] : counts) devices.Set(name, count);
  return doc::MapOf({{"device-filter", filters},
                     {"devices", gpus},
                     {"mig-enabled", entry.enabled},
                     {"mig-devices", devices}});
}

Result<MigLayout> FindMigLayout(const std::string& name, const MigConfigs& configs,
                                const std::string& file) {
  if (configs.contains(name)) return MigLayout{.entries = configs.at(name)};
  if (auto layout = DefaultMigLayout(name)) return *std::move(layout);
  std::vector<std::string_view> names = {"all-disabled", "all-enabled", "all-balanced"};
  for (const auto& each : configs) names.emplace_back(each.first);
  const auto nearest = Nearest(name, names);
  return Error(
      Code::kInvalidArgument,
      OneLine(fmt::format("unknown MIG layout \"{}\": expected all-disabled, all-enabled, "
                          "all-balanced, a name such as all-1g.10gb, or one from {}{}",
                          name, file.empty() ? "mig.configFile" : file,
                          nearest ? fmt::format(" (did you mean \"{}\"?)", *nearest) : "")));
}

}  // namespace

unsigned SlicesOf(std::string_view profile) { return TakeAmount(profile, "g."); }

// The driver lists these only for an instance that exists. NVIDIA's MIG guide has no others.
bool HasComputeInstance(unsigned slices, unsigned part) {
  return part == slices || (part <= 4 && (part != 3 || slices != 4));
}

Result<MigConfigs> ParseMigConfigs(std::string_view text) {
  if (text.size() > kMaxLayoutsBytes) {
    return Error(Code::kInvalidArgument,
                 fmt::format("{} bytes: expected at most 2 MiB", text.size()));
  }
  NDP_TRY(const doc::Value document, doc::ParseYaml(text));
  FirstError errors;
  if (document.is_null()) errors.Add("the file is empty: expected version and mig-configs");
  if (document.Find("kind") != nullptr) {
    errors.Add(
        "this is a Kubernetes manifest; expected the file that a ConfigMap has below `data`");
  }
  const Node root(document, errors);
  CheckMigKeys(root, {"version", "mig-configs"});
  if (document.TextAt("version") != "v1") root.At("version").FailType("v1");
  const Node layouts = root.At("mig-configs");
  if (layouts.value().entries().empty()) layouts.FailType("one or more layouts by name");
  MigConfigs configs;
  for (const doc::Value::Entry& named : layouts.value().entries()) {
    const Node list(named.value, errors, "mig-configs." + named.key);
    std::vector<MigEntry> entries;
    for (const Node& item : list.Items()) entries.push_back(ReadMigEntry(item, errors));
    if (entries.empty()) list.Fail("empty: expected e.g. [{devices: all, mig-enabled: false}]");
    configs[named.key] = std::move(entries);
  }
  if (errors.error) return Error(Code::kInvalidArgument, OneLine(errors.error->message()));
  return configs;
}

Result<MigLayout> LoadMigLayout(const std::string& name, const Settings& settings) {
  const Mig& mig = settings.mig;
  const std::string& file = settings.ShownPath(mig.config_file);
  MigConfigs configs;
  if (!file.empty()) {
    const Result<std::string> text =
        mig.config_text ? Result<std::string>(*mig.config_text) : ReadConfigFile(mig.config_file);
    if (!text.ok()) {
      // The pod makes no copy of a file that it lacks.
      const bool lacks = file != mig.config_file && text.error().code() == Code::kNotFound;
      return (lacks ? Error(Code::kNotFound, file + " is missing") : text.error())
          .WithContext("mig.configFile");
    }
    NDP_TRY(configs, ParseMigConfigs(*text).Context(file));
  }
  return FindMigLayout(name, configs, file);
}

std::string MigConfigsText(const std::string& name, const MigLayout& layout) {
  if (layout.kind != MigLayout::Kind::kEntries) return "";
  doc::Value entries = doc::Value::List();
  for (const MigEntry& entry : layout.entries) entries.Append(MigEntryDocument(entry));
  return doc::ToJson(
      doc::MapOf({{"version", "v1"}, {"mig-configs", doc::MapOf({{name, entries}})}}));
}

Result<MigLayout> ParseMigLayout(const std::string& name, std::string_view text) {
  MigConfigs configs;
  if (!text.empty()) {
    NDP_TRY(configs, ParseMigConfigs(text));
  }
  return FindMigLayout(name, configs, "");
}

}  // namespace ndp::config
