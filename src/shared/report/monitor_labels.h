// What the plugin and the agent both know about a pause of monitors. The plugin asks for one with
// the condition MonitorsPaused.
#pragma once

#include <array>
#include <chrono>
#include <string_view>

namespace ndp::report {

// The GPU Operator's monitors run where these are "true". The chart has the same names. Its other
// labels must not be here: ndp's own pod may select them.
inline constexpr std::array<std::string_view, 4> kMonitorLabels = {
    "nvidia.com/gpu.deploy.dcgm-exporter", "nvidia.com/gpu.deploy.dcgm",
    "nvidia.com/gpu.deploy.dcgm-exporter-dra", "nvidia.com/gpu.deploy.dcgm-dra"};
// Other monitors run where this one does not exist.
inline constexpr std::string_view kPauseLabel = "nvidia.com/ndp.pause-monitors";
// The value of all of them during a pause.
inline constexpr char kPausedForNdp[] = "paused-for-ndp";

// From the start of the condition. Each of the two programs ends the pause then.
inline constexpr std::chrono::minutes kLongestMonitorPause{10};

}  // namespace ndp::report
