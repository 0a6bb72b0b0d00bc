// A ledger as a report for people and other programs. Pure.
#pragma once

#include "ledger/ledger.h"

namespace ndp::ledger {

// Sets the GPUs, their links and the conditions.
report::NodeReport Describe(const Ledger& ledger, const Conditions& conditions,
                            const PodNames& names);

}  // namespace ndp::ledger
