#include "maintenance/mig_placement.h"

#include <algorithm>
#include <array>
#include <functional>
#include <span>
#include <tuple>
#include <utility>

#include "base/result.h"

namespace ndp::maintenance {
namespace {

using nvml::GpuInstance;
using nvml::GpuInstanceProfile;

bool SameKind(const GpuInstance& a, const GpuInstance& b) {
  return a.profile_id == b.profile_id && a.compute_slices == b.compute_slices;
}

const GpuInstance* FindSame(const GpuInstances& all, const GpuInstance& instance) {
  for (const GpuInstance& each : all) {
    if (each.placement == instance.placement && SameKind(each, instance)) return &each;
  }
  return nullptr;
}

// Whether `present` only lacks the compute instances of `wanted`. It may be impossible to destroy:
// an interrupted change leaves it if monitoring has it open.
bool CanBeFilled(const GpuInstance& present, const GpuInstance& wanted) {
  return present.compute_slices.empty() && present.profile_id == wanted.profile_id &&
         present.placement == wanted.placement;
}

bool FillsAny(const GpuInstances& present, const GpuInstance& wanted) {
  return std::ranges::any_of(present, [&](const auto& each) { return CanBeFilled(each, wanted); });
}

bool OverlapsAny(std::span<const GpuInstance> all, nvml::MigPlacement place) {
  for (const GpuInstance& each : all) {
    const nvml::MigPlacement other = each.placement;
    if (place.start < other.start + other.size && other.start < place.start + place.size) {
      return true;
    }
  }
  return false;
}

// Placements only cover memory. The GPU has as much of everything else as its largest profile.
bool HasUnitsFor(const nvml::MigSetup& setup, const GpuInstances& instances) {
  for (const auto unit : {&GpuInstanceProfile::slices, &GpuInstanceProfile::decoders,
                          &GpuInstanceProfile::ofa_engines}) {
    unsigned total = 0;
    unsigned needed = 0;
    for (const GpuInstanceProfile& profile : setup.profiles) {
      unsigned count = 0;
      for (const GpuInstance& each : instances) count += each.profile_id == profile.id ? 1 : 0;
      if (count > profile.max_instances) return false;
      total = std::max(total, profile.*unit);
      needed += count * (profile.*unit);
    }
    if (needed > total) return false;
  }
  return true;
}

// Tries all placements. A GPU has at most a few hundred for one layout.
struct PlacementSearch {
  using Score = std::array<int, 4>;  // see PlaceInstances

  const GpuInstances& present;
  const GpuInstances& held;
  const GpuInstances& former;
  GpuInstances placed;                              // equal kinds are neighbours
  std::vector<const GpuInstanceProfile*> profiles;  // of `placed`
  std::optional<GpuInstances> best;
  Score best_score = {};

  // `first`: the first of its profile's placements that instance `at` may take.
  void Place(std::size_t at, std::size_t first, const Score& score) {
    if (at == placed.size()) {
      if (best && score <= best_score) return;
      best = placed;
      best_score = score;
      return;
    }
    GpuInstance& instance = placed[at];
    const bool has_twin = at + 1 < placed.size() && SameKind(instance, placed[at + 1]);
    for (std::size_t i = first; i < profiles[at]->placements.size(); ++i) {
      instance.placement = profiles[at]->placements[i];
      if (OverlapsAny(std::span(placed).first(at), instance.placement)) continue;
      Score next = score;
      if (FindSame(held, instance) != nullptr) ++next[0];
      if (FindSame(present, instance) != nullptr || FillsAny(present, instance)) ++next[1];
      if (!OverlapsAny(held, instance.placement)) ++next[2];
      if (FindSame(former, instance) != nullptr) ++next[3];
      Place(at + 1, has_twin ? i + 1 : 0, next);
    }
  }
};

}  // namespace

const GpuInstanceProfile& ProfileOf(const nvml::MigSetup& setup, const GpuInstance& instance) {
  const auto found =
      std::ranges::find(setup.profiles, instance.profile_id, &GpuInstanceProfile::id);
  NDP_CHECK(found != setup.profiles.end());
  return *found;
}

std::optional<InstanceChanges> PlaceInstances(const nvml::MigSetup& setup, GpuInstances wanted,
                                              const std::set<unsigned>& held,
                                              const GpuInstances& former) {
  if (!HasUnitsFor(setup, wanted)) return std::nullopt;
  // The largest first, as mig-parted creates them.
  std::ranges::sort(wanted, std::greater(), [&](const GpuInstance& each) {
    return std::tie(ProfileOf(setup, each).slices, each.profile_id, each.compute_slices);
  });
  GpuInstances in_use;
  for (const GpuInstance& each : setup.instances) {
    if (held.contains(each.id)) in_use.push_back(each);
  }
  PlacementSearch search{setup.instances, in_use, former, std::move(wanted)};
  for (const GpuInstance& each : search.placed) search.profiles.push_back(&ProfileOf(setup, each));
  search.Place(0, 0, {});
  if (!search.best) return std::nullopt;

  InstanceChanges changes;
  GpuInstances next;  // the GPU after what is possible now
  for (const GpuInstance& each : setup.instances) {
    const bool stays = FindSame(*search.best, each) != nullptr;
    const auto fills = [&](const GpuInstance& wanted_one) { return CanBeFilled(each, wanted_one); };
    if (const auto filled = std::ranges::find_if(*search.best, fills);
        !stays && filled != search.best->end()) {
      changes.create.push_back(*filled);
      next.push_back(each);
    } else if (stays || held.contains(each.id)) {
      (stays ? changes.keep : changes.destroy_later).push_back(each);
      next.push_back(each);
    } else {
      changes.destroy.push_back(each);
    }
  }
  for (const GpuInstance& each : *search.best) {
    if (FindSame(changes.keep, each) != nullptr || FillsAny(setup.instances, each)) continue;
    next.push_back(each);
    const bool now = !OverlapsAny(changes.destroy_later, each.placement) &&
                     (changes.destroy_later.empty() || HasUnitsFor(setup, next));
    if (!now) next.pop_back();
    (now ? changes.create : changes.create_later).push_back(each);
  }
  return changes;
}

}  // namespace ndp::maintenance
