// Advice for the page and the metrics, which are read outside the node.
#pragma once

#include <algorithm>
#include <string>
#include <string_view>

#include "report/advice.h"
#include "report/node_report.h"

namespace ndp::status {

// Without the setting, node_name is that of the host, which may have no cluster.
inline std::string ForRemoteReader(std::string_view advice, const report::NodeReport& node) {
  const bool is_named =
      std::ranges::count(node.changed_settings, "node-name", &report::ChangedSetting::name) > 0;
  return report::WithKubectlCommands(advice, is_named ? node.node_name : "");
}

}  // namespace ndp::status
