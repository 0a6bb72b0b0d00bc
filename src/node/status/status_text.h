// What `ndp status` prints. Pure, any thread.
#pragma once

#include <string>
#include <string_view>

#include "status/gpu_words.h"

namespace ndp::status {

struct Terminal {
  std::size_t width = 0;  // 0: a pipe, in which tables have no limit and prose has 80 columns
  bool colour = false;
};

std::string StatusText(const NodeReport& node, const Terminal& terminal = {});

// Everything about one GPU of the node. `processes`: those that have it open.
std::string GpuText(const NodeReport& node, const GpuReport& gpu, const std::string& processes,
                    const Terminal& terminal = {});

inline constexpr std::string_view kSettingsFromPod =
    "ndp.service has the settings of the plugin's pod, and ignores its own configuration file; "
    "change them where that pod is defined";

}  // namespace ndp::status
