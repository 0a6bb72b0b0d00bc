// The hardware faults that GPUs have had in the last 30 days, and which GPUs keep failing. Pure.
// docs/reference/health.md has the rules.
#pragma once

#include <chrono>
#include <cstddef>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/conditions.h"
#include "config/settings.h"
#include "doc/value.h"

namespace ndp::health {

inline constexpr auto kIncidentLife = std::chrono::days(30);
inline constexpr std::size_t kMostIncidents = 16;  // of one GPU
inline constexpr std::size_t kMostFailedGpus = 64;

// All faults of one GPU, from the first one until the GPU works again or the node reboots.
// Fields only gain content, so the copies of two instances can be merged in any order.
struct Incident {
  std::string boot_id;
  WallTime began;
  std::optional<WallTime> ended;
  std::set<std::string> reasons;
  std::set<std::string> shared;  // those that another GPU had too, so the node may be the cause
  bool lifted = false;           // by `ndp health clear`
  bool forgotten = false;        // kept, so that no instance counts it again

  bool operator==(const Incident&) const = default;
};
// By UUID, the oldest first.
using Incidents = std::map<std::string, std::vector<Incident>>;

// Whether the condition can begin an incident.
bool IsHardwareFault(const Condition& condition);

// The incidents that these conditions of the node's GPUs show. None has ended.
Incidents OpenIncidents(const std::vector<Condition>& conditions, const std::string& boot_id);

// Joins incidents that overlap, and drops what is too old or past the limits.
Incidents MergeIncidents(Incidents ours, const Incidents& others, WallTime now);

// Those that count against the GPU, the oldest first.
std::vector<Incident> CountedIncidents(const Incidents& all, const std::string& uuid, WallTime now);

// RepeatedFaults for those of `gpus` that have failed again. At most one of them blocks, and never
// the only GPU.
std::vector<Condition> RepeatedFaults(const Incidents& all, const std::set<std::string>& gpus,
                                      config::Reaction reaction, WallTime now);

// The content of .ndp-faults. What cannot be read is left out.
Incidents IncidentsFromDoc(const doc::Value& document);
doc::Value IncidentsToDoc(const Incidents& incidents);

}  // namespace ndp::health
