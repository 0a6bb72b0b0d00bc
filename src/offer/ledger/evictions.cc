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
  const bool offers_shares = ids != 1 || settings.dra.memory_shares;
  bool is_held = false;
  for (const Holder& holder : ledger.holders) {
    using enum ClaimedDevice::Kind;
    if (!holder.device.Overlaps({.gpu = uuid})) continue;
    is_held = true;
    if (holder.kind == kReplica || (holder.kind == kUnknown && offers_shares) ||
        (holder.kind == kMemory && holder.memory_mib != gpu->memory_bytes.value_or(0) >> 20)) {
      return true;
    }
  }
  // Claims may be allocated, but not yet prepared.
  if (!is_held) return offers_shares;
  const auto row = std::ranges::find(ledger.gpus, uuid, &report::GpuReport::uuid);
  return ids != 1 && (row == ledger.gpus.end() || row->occupancy == report::Occupancy::kUnknown);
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
