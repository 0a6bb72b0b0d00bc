#include "health/incidents.h"

#include <fmt/format.h>

#include <algorithm>
#include <iterator>
#include <utility>

#include "doc/fields.h"

namespace ndp::health {
namespace {

// One event of the driver can show on its GPUs a poll apart.
constexpr Duration kSameEvent = std::chrono::minutes(1);
constexpr std::size_t kMostReasons = 8;

struct IncidentFormat {
  [[maybe_unused]] static constexpr bool kTimesInNanoseconds = true;

  static void Fields(auto& io, doc::Is<Incident> auto& incident) {
    io("boot", incident.boot_id);
    io("began", incident.began);
    io("ended", incident.ended);
    io("reasons", incident.reasons);
    io("shared", incident.shared, !incident.shared.empty());
    io("lifted", incident.lifted, incident.lifted);
    io("forgotten", incident.forgotten, incident.forgotten);
  }
};

// After a wrong clock, a time far in the future would never expire.
bool IsRecent(const Incident& incident, WallTime now) {
  return incident.began > now - kIncidentLife && incident.began < now + kIncidentLife;
}

bool BlamesGpu(const Incident& incident) {
  return !incident.forgotten && !std::ranges::includes(incident.shared, incident.reasons);
}

void Absorb(Incident& earlier, const Incident& later) {
  earlier.ended = std::max(earlier.ended, later.ended);
  earlier.reasons.insert(later.reasons.begin(), later.reasons.end());
  earlier.shared.insert(later.shared.begin(), later.shared.end());
  earlier.lifted |= later.lifted;
  earlier.forgotten |= later.forgotten;
}

void LimitReasons(Incident& incident) {
  while (incident.reasons.size() > kMostReasons)
    incident.reasons.erase(std::prev(incident.reasons.end()));
  std::erase_if(incident.shared,
                [&](const auto& each) { return !incident.reasons.contains(each); });
}

std::vector<Incident> JoinOverlapping(std::vector<Incident> all) {
  std::ranges::stable_sort(all, {}, &Incident::began);
  std::vector<Incident> joined;
  for (Incident& each : all) {
    const auto last =
        std::ranges::find(joined.rbegin(), joined.rend(), each.boot_id, &Incident::boot_id);
    if (last != joined.rend() && (!last->ended || each.began <= *last->ended)) {
      Absorb(*last, each);
    } else {
      joined.push_back(std::move(each));
    }
  }
  return joined;
}

}  // namespace

bool IsHardwareFault(const Condition& condition) {
  return condition.blocks && condition.since && !condition.boot_unknown &&
         !condition.target.gpu.empty() && IsResetOrReboot(condition.remedy) &&
         condition.reason != Reason::kGpuMissing && condition.reason != Reason::kGpuUnreadable;
}

Incidents OpenIncidents(const std::vector<Condition>& conditions, const std::string& boot_id) {
  Incidents open;
  for (const Condition& fault : conditions) {
    if (!IsHardwareFault(fault)) continue;
    std::vector<Incident>& of_gpu = open[fault.target.gpu];
    if (of_gpu.empty()) of_gpu.push_back({.boot_id = boot_id, .began = *fault.since});
    Incident& incident = of_gpu.front();
    incident.began = std::min(incident.began, *fault.since);
    incident.reasons.insert(fault.reason.name());
    const auto has_it_too = [&fault](const Condition& other) {
      return other.reason == fault.reason && other.target.gpu != fault.target.gpu &&
             other.since <= *fault.since + kSameEvent;
    };
    if (std::ranges::any_of(conditions, has_it_too)) incident.shared.insert(fault.reason.name());
  }
  return open;
}

Incidents MergeIncidents(Incidents ours, const Incidents& others, WallTime now) {
  for (const auto& [uuid, more] : others) std::ranges::copy(more, std::back_inserter(ours[uuid]));
  for (auto& [uuid, incidents] : ours) {
    // Times in the future stay, because a node can boot with a clock that is far behind.
    std::erase_if(incidents,
                  [now](const Incident& each) { return each.began <= now - kIncidentLife; });
    incidents = JoinOverlapping(std::move(incidents));
    std::ranges::for_each(incidents, LimitReasons);
    while (incidents.size() > kMostIncidents) {
      // Trouble of the driver must not push out the GPU's own faults.
      const auto newest = std::prev(incidents.end());
      const auto harmless = std::find_if_not(incidents.begin(), newest, BlamesGpu);
      incidents.erase(harmless == newest ? incidents.begin() : harmless);
    }
  }
  std::erase_if(ours, [](const auto& each) { return each.second.empty(); });
  while (ours.size() > kMostFailedGpus) {
    ours.erase(std::ranges::min_element(ours, {},
                                        [](const auto& each) { return each.second.back().began; }));
  }
  return ours;
}

std::vector<Incident> CountedIncidents(const Incidents& all, const std::string& uuid,
                                       WallTime now) {
  std::vector<Incident> counted;
  if (!all.contains(uuid)) return counted;
  std::ranges::copy_if(all.at(uuid), std::back_inserter(counted), [now](const Incident& each) {
    return BlamesGpu(each) && IsRecent(each, now);
  });
  return counted;
}

std::vector<Condition> RepeatedFaults(const Incidents& all, const std::set<std::string>& gpus,
                                      config::Reaction reaction, WallTime now) {
  std::vector<Condition> conditions;
  if (reaction == config::Reaction::kIgnore) return conditions;
  std::map<WallTime, std::size_t>
      may_block;  // positions in `conditions`, by the time of the repeat
  for (const std::string& uuid : gpus) {
    const std::vector<Incident> counted = CountedIncidents(all, uuid, now);
    if (counted.size() < 2) continue;
    const auto repeat =
        std::ranges::find(counted.begin() + 1, counted.end(), false, &Incident::lifted);
    if (repeat != counted.end()) may_block.try_emplace(repeat->began, conditions.size());
    conditions.push_back({.target = {.gpu = uuid},
                          .reason = Reason::kRepeatedFaults,
                          .message = fmt::format("the GPU has had {} hardware faults in {} days",
                                                 counted.size(), kIncidentLife.count()),
                          .next_step = "have the GPU inspected; for the dates and reasons: ndp "
                                       "status <GPU>; after a repair: ndp health forget <GPU>",
                          .since = counted[1].began});
  }
  // A bad program can visit all GPUs. The one that has failed again first stays out. A node without
  // its only GPU would be useless, and nothing would repair it.
  if (reaction == config::Reaction::kBlock && !may_block.empty() && gpus.size() > 1) {
    Condition& first = conditions[may_block.begin()->second];
    first.blocks = true;
    first.next_step += "; to use it until its next fault: ndp health clear <GPU>";
  }
  return conditions;
}

Incidents IncidentsFromDoc(const doc::Value& document) {
  return doc::Read<Incidents>(IncidentFormat(), document.At("gpus"));
}

doc::Value IncidentsToDoc(const Incidents& incidents) {
  return doc::MapOf({{"gpus", doc::Write(IncidentFormat(), incidents)}});
}

}  // namespace ndp::health
