// Finds out whether others on the node need a GPU to be left alone.
#pragma once

#include <optional>
#include <string>

#include "selftest/driver_checks.h"

namespace ndp::selftest {

// Why the driver must stay closed, by the word of the node's own plugin. Empty if it need not.
std::string FindMaintenance(const SelftestOptions& options);

// A fault that the node's own plugin remembers, as a result without a name.
std::optional<CheckResult> FindKnownFault(const SelftestOptions& options, const FoundGpu& gpu);

// Not for a pod. A skipped check without a name: "pod default/train holds it". Not set if the GPU
// is free. If we cannot tell, it is not free.
std::optional<CheckResult> FindUser(const SelftestOptions& options, const FoundGpu& gpu);

}  // namespace ndp::selftest
