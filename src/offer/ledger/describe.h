// A ledger as a report for people and other programs. Pure.
#pragma once

#include "ledger/ledger.h"
#include "report/plugin_state.h"

namespace ndp::ledger {

// Sets the GPUs, their links and the conditions.
report::NodeReport Describe(const Ledger& ledger, const Conditions& conditions,
                            const PodNames& names);

// For a ledger without GPUs: which of the GPUs that were last seen its pods hold.
std::vector<report::LastSeenGpu> DescribeLastSeen(const Ledger& ledger, bool pods_known,
                                                  const inventory::MachineState& machine);

// Sets `sharing` of each GPU.
void DescribeSharing(const resources::Resources& resources, report::NodeReport& node);

}  // namespace ndp::ledger
