// Applies report/eviction_rule.h to the node: DRA's taints, and the deadlines in the report. Pure.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "ledger/ledger.h"

namespace ndp::ledger {

// Whether the GPU's holders were given shares, or it is in MIG mode. Without holders, the
// configuration decides. Also true if that is unknown, so that a slow driver at ndp's start does
// not cut a drain short.
bool MayBeShared(const std::string& uuid, const Ledger& ledger, const config::Settings& settings);

struct DraEvictions {
  std::vector<Condition> due;    // the devices that these block get NoExecute
  std::optional<WallTime> next;  // when another condition becomes due
};
// Empty without dra.evict.
DraEvictions FindDraEvictions(const Ledger& ledger, const Conditions& conditions,
                              const config::Settings& settings, WallTime now);

// Sets `evict_at` of the report's conditions. `node.uses_dra` must be set.
void DescribeDeadlines(const Ledger& ledger, const Conditions& conditions,
                       const config::Settings& settings, report::NodeReport& node);

}  // namespace ndp::ledger
