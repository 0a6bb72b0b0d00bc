// Decides which figures of a poll belong to which pod. Pure, any thread.
#pragma once

#include "health/partial_use.h"
#include "ledger/ledger.h"
#include "report/node_report.h"

namespace ndp::status {

// The pods whose use only their processes can tell, because they have a share of a GPU or of a GPU
// instance.
health::PodsByGpu SharingPods(const ledger::Ledger& ledger);

// Sets `pod_use` and the memory of the MIG devices. All other fields of `gpu` must be set. A pod
// that has a GPU or a GPU instance to itself gets its figures, and any other pod those of its
// processes.
void AddPodUse(const ledger::Ledger& ledger, const ledger::PodNames& names,
               const health::PartialUse& parts, report::GpuReport& gpu);

}  // namespace ndp::status
