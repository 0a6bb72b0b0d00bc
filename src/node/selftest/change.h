// `--change GPU`: lets a temporary plugin divide and reset one GPU, and then restore it.
#pragma once

#include <string>

#include "selftest/driver_checks.h"

namespace ndp::selftest {

// Why no GPU of this node may be changed; empty if one may.
std::string FindOtherPlugin(const SelftestOptions& options);

void CheckChanges(const SelftestOptions& options, const FoundGpu& gpu, Checklist& list);

inline constexpr char kSpareMachineStep[] = "use --change only on a spare machine without a plugin";

}  // namespace ndp::selftest
