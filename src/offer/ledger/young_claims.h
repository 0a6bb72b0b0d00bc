// dra.evictMinAge: a claim that was young at the fault may have caused it. If it were evicted, its
// replacement could break the next GPU. Pure.
#pragma once

#include <set>
#include <string>

#include "ledger/ledger.h"

namespace ndp::ledger {

// The names of the faulty devices that get no NoExecute: they have claims, ignoring admin access,
// and all of those were young at the device's first fault. A claim of unknown age is old.
std::set<std::string> DevicesOfYoungClaims(const Ledger& ledger, const Conditions& conditions,
                                           const config::Dra& settings);

// Sets `young_pods` of the report's conditions.
void DescribeYoungPods(const Ledger& ledger, const Conditions& conditions,
                       const config::Dra& settings, report::NodeReport& node);

}  // namespace ndp::ledger
