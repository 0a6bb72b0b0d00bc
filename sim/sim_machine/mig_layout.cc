#include "sim_machine/mig_layout.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <ranges>

#include "base/text.h"
#include "sim_state/mig.h"

namespace ndp::sim {
namespace {

Error Invalid(std::string message) { return {Code::kInvalidArgument, std::move(message)}; }

struct Item {
  const MigProfile* profile = nullptr;
  unsigned slices = 0;  // of each compute instance
  unsigned count = 1;
};

// "1c.2g.20gb*2"
Result<Item> ParseItem(std::string_view text, const MigModel& model) {
  Item item;
  std::string_view name = text;
  if (const auto star = name.find('*'); star != std::string_view::npos) {
    item.count = static_cast<unsigned>(ParseUnsigned(name.substr(star + 1)).value_or(0));
    if (item.count == 0) return Invalid(fmt::format("\"{}\" needs a number after the *", text));
    name = name.substr(0, star);
  }
  if (const auto c = name.find("c."); c != std::string_view::npos) {
    item.slices = static_cast<unsigned>(ParseUnsigned(name.substr(0, c)).value_or(0));
    name = name.substr(c + 2);
  }
  const auto name_of = [](const MigProfile& each) -> std::string_view { return each.name; };
  const auto found = std::ranges::find(model.profiles, name, name_of);
  if (found == model.profiles.end()) {
    return Invalid(fmt::format("\"{}\" is not a MIG profile of this GPU; it has {}", text,
                               fmt::join(model.profiles | std::views::transform(name_of), ", ")));
  }
  item.profile = &*found;
  if (item.slices == 0) item.slices = found->slices;
  if (item.slices > found->slices) {
    return Invalid(fmt::format("\"{}\": the GPU instance has only {} slices", text, found->slices));
  }
  return item;
}

// The first memory slice at which another GPU instance fits.
std::optional<unsigned> FindPlace(const MigModel& model, const MigProfile& profile,
                                  const MigLayout& layout) {
  unsigned same = 0;
  unsigned slices = profile.slices;
  for (const MigDevice& device : layout) {
    if (!device.used || device.compute_instance != 0) continue;  // once for each GPU instance
    const MigProfile& other = model.profiles[device.profile];
    if (&other == &profile) ++same;
    slices += other.slices;
  }
  if (same == profile.instances || slices > model.max_devices) return std::nullopt;
  for (unsigned start = 0; start + profile.memory_slices <= model.memory_slices;
       start += profile.memory_slices) {
    const bool taken = std::ranges::any_of(layout, [&](const MigDevice& device) {
      return device.used &&
             start < device.memory_start + model.profiles[device.profile].memory_slices &&
             device.memory_start < start + profile.memory_slices;
    });
    if (!taken) return start;
  }
  return std::nullopt;
}

std::string DeviceUuid(const MigDevice& device, const Gpu& gpu, unsigned changes) {
  const auto same = std::ranges::find_if(gpu.mig, [&](const MigDevice& old) {
    return old.used && old.profile == device.profile && old.gpu_instance == device.gpu_instance &&
           old.compute_instance == device.compute_instance && old.slices == device.slices;
  });
  if (same != gpu.mig.end()) return same->uuid;
  return "MIG-" + UuidOf(fmt::format("{}/{}/{}/{}/{}", gpu.uuid, device.gpu_instance,
                                     device.compute_instance, device.profile, changes));
}

}  // namespace

Result<MigLayout> ParseMigLayout(std::string_view text, const Gpu& gpu, unsigned changes) {
  const MigModel model = ModelOf(gpu);
  MigLayout layout;
  unsigned index = 0;
  MigDevice next;  // its GPU instance may have room for more compute instances
  unsigned room = 0;
  for (const std::string_view part : Split(text, ',')) {
    if (Trim(part).empty()) continue;
    if (Trim(part) == "-") {
      ++index;
      continue;
    }
    NDP_TRY(const Item item, ParseItem(Trim(part), model));
    const auto profile = static_cast<unsigned>(item.profile - model.profiles.data());
    for (unsigned i = 0; i < item.count; ++i) {
      if (room < item.slices || next.profile != profile) {
        const auto place = FindPlace(model, *item.profile, layout);
        if (!place) return Invalid(fmt::format("there is no room for another {}", Trim(part)));
        next = {.used = true,
                .profile = profile,
                .gpu_instance = InstanceId(model, *item.profile, *place),
                .memory_start = *place};
        room = item.profile->slices;
      }
      if (index >= model.max_devices) {
        return Invalid(fmt::format("this GPU has at most {} MIG devices", model.max_devices));
      }
      next.slices = item.slices;
      SetText(next.uuid, DeviceUuid(next, gpu, changes));
      layout[index++] = next;
      ++next.compute_instance;
      next.slice_start += item.slices;
      room -= item.slices;
    }
  }
  return layout;
}

}  // namespace ndp::sim
