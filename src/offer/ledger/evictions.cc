#include "ledger/evictions.h"

#include <algorithm>
#include <string>

#include "report/eviction_rule.h"

namespace ndp::ledger {

bool MayBeShared(const std::string& uuid, const Ledger& ledger, const config::Settings& settings) {
  const inventory::Gpu* gpu = ledger.machine->FindUuid(uuid);
  if (gpu == nullptr || gpu->mig_enabled() || gpu->mig_failure) return true;
  int ids = 0;
  for (const auto& [device, row] : ledger.devices) {
    if (device.gpu == uuid) ids += row.ids;
  }
  if (ids != 1) return true;
  for (const ClaimedDevice& claimed : ledger.claims) {
    using enum ClaimedDevice::Kind;
    if (claimed.uuid != uuid || claimed.kind == kAdmin) continue;
    if (claimed.kind == kMemory) return claimed.memory_mib != gpu->memory_bytes.value_or(0) >> 20;
    return claimed.kind == kUnknown ? settings.dra.memory_shares : claimed.kind != kWhole;
  }
  // Claims for memory may be allocated, but not yet prepared.
  return settings.dra.memory_shares && ledger.PodsOf({{.gpu = uuid}}, {}).empty();
}

namespace {

report::Eviction EvictionOnNode(const Condition& fault, const Ledger& ledger,
                                const Conditions& conditions, const config::Settings& settings) {
  return report::EvictionFor(fault, conditions.Of(ConditionSource::kGpu),
                             MayBeShared(fault.target.gpu, ledger, settings),
                             settings.health.eviction_delay);
}

}  // namespace

DraEvictions FindDraEvictions(const Ledger& ledger, const Conditions& conditions,
                              const config::Settings& settings, WallTime now) {
  using enum report::Eviction::Kind;
  DraEvictions found;
  if (!settings.dra.evict) return found;
  for (const Condition& fault : conditions.Of(ConditionSource::kGpu)) {
    const auto [kind, from] = EvictionOnNode(fault, ledger, conditions, settings);
    if (kind == kNever) continue;
    if (kind == kImmediate || from <= now) {
      found.due.push_back(fault);
    } else {
      found.next = std::min(found.next.value_or(from), from);
    }
  }
  return found;
}

void DescribeDeadlines(const Ledger& ledger, const Conditions& conditions,
                       const config::Settings& settings, report::NodeReport& node) {
  using enum report::Eviction::Kind;
  for (report::ConditionReport& fault : node.conditions) {
    if (fault.source != ConditionSource::kGpu) continue;
    const auto [kind, from] = EvictionOnNode(fault, ledger, conditions, settings);
    if (kind == kDrain || (kind == kSuspicion && node.uses_dra && settings.dra.evict))
      fault.evict_at = from;
  }
}

}  // namespace ndp::ledger
