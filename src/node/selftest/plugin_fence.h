// Finds out whether a plugin of the node could give a GPU to a pod while it is tested.
#pragma once

#include <chrono>
#include <optional>
#include <string>

#include "base/clock.h"
#include "report/node_report.h"
#include "selftest/selftest.h"

namespace ndp::selftest {

// A pod that was admitted just before a fence shows within this time.
inline constexpr Duration kFenceAge = std::chrono::seconds(10);

// In a container that lacks the kubelet's directory.
bool CannotSeePlugins(const SelftestOptions& options);

// Whether a plugin runs that may allocate GPUs. True if we cannot tell.
bool PluginMayRun(const SelftestOptions& options);

// How long it takes until a fence of the whole GPU has that age; 0 if it has. Not set if there is
// no such fence that will outlast the test. Pure.
std::optional<Duration> TimeUntilFenced(const report::NodeReport& node, const std::string& uuid,
                                        WallTime now);

// The same from the node's plugin. Not set beside another program, which would ignore the fence.
std::optional<Duration> AskTimeUntilFenced(const SelftestOptions& options, const std::string& uuid);

}  // namespace ndp::selftest
