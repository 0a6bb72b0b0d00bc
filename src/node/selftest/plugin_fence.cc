#include "selftest/plugin_fence.h"

#include <algorithm>

#include "config/load.h"
#include "driver/injection.h"
#include "instances/instances.h"
#include "os/host_fs.h"
#include "selftest/plugin_status.h"

namespace ndp::selftest {

bool CannotSeePlugins(const SelftestOptions& options) {
  const bool in_container = config::ProcessEnv("KUBERNETES_SERVICE_HOST") ||
                            driver::RunsInContainer(os::HostFs(options.common.host_root));
  return in_container && !os::HostFs(options.kubelet_directory).IsDirectory("/");
}

// The name of a socket does not prove that its plugin has no GPUs.
bool PluginMayRun(const SelftestOptions& options) {
  const instances::Instances others(options.kubelet_directory);
  return CannotSeePlugins(options) || !others.IsAlone() || others.ForeignPluginRuns();
}

std::optional<Duration> TimeUntilFenced(const report::NodeReport& node, const std::string& uuid,
                                        WallTime now) {
  constexpr Duration kLongestTest = std::chrono::minutes(1);
  std::optional<Duration> shortest;
  for (const report::ConditionReport& each : node.conditions) {
    if (each.reason != Reason::kFenced || each.target != Target{.gpu = uuid}) continue;
    // A fence from the future means that the clock was set back, so its age is unknown.
    if (!each.since || *each.since > now + kFenceAge) continue;
    if (each.until && *each.until < now + kLongestTest) continue;
    const Duration wait = std::max(*each.since + kFenceAge - now, Duration());
    shortest = std::min(shortest.value_or(wait), wait);
  }
  return shortest;
}

std::optional<Duration> AskTimeUntilFenced(const SelftestOptions& options,
                                           const std::string& uuid) {
  const instances::Instances others(options.kubelet_directory);
  if (!others.OtherProgramFor("nvidia.com/gpu").empty() ||
      !others.OtherDraPlugins("").other_driver.empty()) {
    return std::nullopt;
  }
  const auto node = ReadStatus(options.kubelet_directory, options.limit);
  // An instance that stands by leaves the node to another one.
  if (!node.ok() || (node->device_list && !node->device_list->standby.empty())) return std::nullopt;
  return TimeUntilFenced(*node, uuid, SystemClock().Wall());
}

}  // namespace ndp::selftest
