#include "ledger/young_claims.h"

#include <optional>

#include "report/eviction_rule.h"

namespace ndp::ledger {
namespace {

// Sharing and the delay only decide when a fault evicts.
bool CanEvict(const Condition& fault) {
  return report::EvictionFor(fault, {&fault, 1}, /*shared=*/false, {}).kind !=
         report::Eviction::Kind::kNever;
}

// Later conditions are usually effects of the first one, and must not make its cause look old.
std::optional<WallTime> FirstFaultOf(const ClaimedDevice& held, const Ledger& ledger,
                                     const Conditions& conditions) {
  std::optional<WallTime> first;
  if (held.kind == ClaimedDevice::Kind::kAdmin) return first;
  for (const Condition& fault : conditions.Of(ConditionSource::kGpu)) {
    if (!CanEvict(fault) || !fault.target.Overlaps(TargetOf("", held.uuid, *ledger.machine)))
      continue;
    if (!first || fault.since < first) first = fault.since;
  }
  return first;
}

}  // namespace

std::set<std::string> DevicesOfYoungClaims(const Ledger& ledger, const Conditions& conditions,
                                           const config::Dra& settings) {
  if (!settings.evict || settings.evict_min_age == Duration()) return {};
  std::set<std::string> young, old;
  for (const ClaimedDevice& held : ledger.claims) {
    const std::optional<WallTime> fault = FirstFaultOf(held, ledger, conditions);
    if (!fault) continue;
    const bool is_young = held.prepared_at && *held.prepared_at > *fault - settings.evict_min_age;
    (is_young ? young : old).insert(held.name);
  }
  for (const std::string& name : old) young.erase(name);
  return young;
}

void DescribeYoungPods(const Ledger& ledger, const Conditions& conditions,
                       const config::Dra& settings, report::NodeReport& node) {
  const std::set<std::string> devices = DevicesOfYoungClaims(ledger, conditions, settings);
  if (devices.empty()) return;
  std::set<std::string> exempt, evicted;
  for (const ClaimedDevice& held : ledger.claims) {
    if (!FirstFaultOf(held, ledger, conditions)) continue;
    (devices.contains(held.name) ? exempt : evicted).insert(held.pods.begin(), held.pods.end());
  }
  for (report::ConditionReport& fault : node.conditions) {
    if (!CanEvict(fault)) continue;
    for (const std::string& pod : fault.pods) {
      if (exempt.contains(pod) && !evicted.contains(pod)) fault.young_pods.push_back(pod);
    }
  }
}

}  // namespace ndp::ledger
