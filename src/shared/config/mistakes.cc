#include "config/mistakes.h"

#include <fmt/format.h>

#include <algorithm>
#include <set>

#include "base/text.h"

namespace ndp::config {
namespace {

// Settings that decide which devices a node offers, how many, and under which names: "replicas: 4".
using Effects = std::set<std::string>;

bool DecidesOffer(std::string_view key, bool naming) {
  const auto is = [key](std::string_view name) { return EqualsIgnoreCase(key, name); };
  constexpr std::string_view kAlways[] = {"sharing",  "timeSlicing",     "mps",
                                          "replicas", "renameByDefault", "migStrategy",
                                          "include",  "exclude",         "enableResourceNaming",
                                          "layout"};
  constexpr std::string_view kWithNaming[] = {"rename", "devices", "pattern"};
  return std::ranges::any_of(kAlways, is) || (naming && std::ranges::any_of(kWithNaming, is));
}

void AddEffects(std::string_view key, const doc::Value& value, bool naming, Effects& effects) {
  for (const doc::Value& item : value.items()) AddEffects(key, item, naming, effects);
  const bool selector = key == "include" || key == "exclude";
  for (const auto& entry : value.entries()) {
    AddEffects(selector ? key : std::string_view(entry.key), entry.value, naming, effects);
  }
  const std::string text = value.Text();
  const bool is_default = text.empty() || text == "none" || text == "all" ||
                          value.AsBool() == false || (key == "replicas" && text == "1");
  if (!is_default && DecidesOffer(key, naming)) effects.insert(fmt::format("{}: {}", key, text));
  // A whole configuration as a text, as a ConfigMap or the values of a chart have it.
  for (const char* word : {"replicas", "migStrategy"}) {
    if (text.contains(std::string(word) + ": ")) effects.insert(word);
  }
}

std::optional<Mistake> FindEmptySharing(const Node& sharing) {
  for (const auto& section : sharing.value().entries()) {
    // NVIDIA's plugin takes `mps:` alone for no MPS.
    if (section.key == "mps" && section.value.is_null()) continue;
    // An empty list may be on purpose, or come from a template that has failed.
    return Mistake{.message = fmt::format(
                       "{} has no resources: expected e.g. resources: [{{name: nvidia.com/gpu, "
                       "replicas: 2}}]; to disable sharing, remove `sharing`",
                       sharing.At(section.key).where().Text()),
                   .usable = section.value.At("resources").is_list()};
  }
  return std::nullopt;
}

// A limit in `sharing` that is misspelt or misplaced, while some shares have none. Elsewhere, such
// a key may well be about something else.
bool IsLostLimit(const doc::Value& root, const DroppedKey& key) {
  if (!key.parent.starts_with("sharing") || key.value.is_null()) return false;
  for (const std::string section : {"timeSlicing", "mps"}) {
    const bool is_limit =
        key.meant == "memoryLimit" || (key.meant == "computeLimit" && section == "mps");
    if (!is_limit || (key.parent != "sharing" && !key.parent.starts_with("sharing." + section)))
      continue;
    for (const doc::Value& entry : root.At("sharing").At(section).At("resources").items()) {
      if (entry.At(key.meant).is_null() && entry.TextAt("replicas") != "1") return true;
    }
  }
  return false;
}

std::optional<Mistake> FindLostSetting(const doc::Value& root,
                                       const std::vector<DroppedKey>& dropped, bool naming) {
  // A value that is also in its right place is not lost. So keys that only hold anchors pass.
  Effects kept;
  AddEffects("", root, naming, kept);
  for (const DroppedKey& key : dropped) {
    Effects lost;
    AddEffects(key.meant, key.value, naming, lost);
    for (const std::string& effect : lost) {
      if (!kept.contains(effect))
        return Mistake{fmt::format("`{}` has no effect: {}", effect, key.message)};
    }
    if (IsLostLimit(root, key)) {
      return Mistake{
          fmt::format("`{}: {}` has no effect: {}", key.meant, key.value.Text(), key.message)};
    }
    const bool all_of_sharing = key.parent == "sharing" && root.At("sharing").entries().empty();
    const bool entry_name =
        key.meant == "name" && key.parent.starts_with("sharing.") && key.parent.ends_with(']');
    if (all_of_sharing || entry_name || key.parent.starts_with("devices"))
      return Mistake{key.message};
  }
  if (root.entries().empty() && !dropped.empty() &&
      std::ranges::all_of(dropped, &std::string::empty, &DroppedKey::meant)) {
    return Mistake{"the file has no known key: " + dropped.front().message};
  }
  return std::nullopt;
}

bool IsDefaultName(const SharedResource& entry) {
  return entry.name == "nvidia.com/gpu" || entry.name.starts_with("nvidia.com/mig-");
}

}  // namespace

std::optional<Mistake> FindMistake(const Node& root, const std::vector<DroppedKey>& dropped,
                                   const Settings& settings) {
  const Node sharing = root.At("sharing");
  const std::vector<SharedResource>& shared = settings.sharing.resources;
  if (shared.empty() && sharing.At("mps.resources").value().items().empty()) {
    if (auto empty = FindEmptySharing(sharing)) return empty;
  }
  if (!shared.empty() && !root.At("resources").set() &&
      std::ranges::none_of(shared, IsDefaultName)) {
    return Mistake{fmt::format("{}: no node has {}: expected nvidia.com/gpu or nvidia.com/mig-…",
                               shared.front().where.Text(), shared.front().name)};
  }
  return FindLostSetting(root.value(), dropped, settings.plugin.enable_resource_naming);
}

}  // namespace ndp::config
