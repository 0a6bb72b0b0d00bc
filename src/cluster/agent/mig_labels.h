// Passes the node's labels about MIG layouts to the plugin. Loop thread only.
#pragma once

#include <filesystem>
#include <string>

#include "agent/file_for_plugin.h"
#include "doc/value.h"
#include "labels/labels.h"
#include "os/event_loop.h"
#include "report/node_report.h"

namespace ndp::agent {

class MigLabels {
 public:
  MigLabels(os::EventLoop& loop, const std::filesystem::path& agent_directory);

  // Returns whether one of these labels has changed.
  bool OnNode(const doc::Value& metadata);
  // The labels of the report. Its MIG state is pending while it is that of another layout.
  labels::Labels LabelsOf(const report::NodeReport& node) const;

 private:
  FileForPlugin file_;
  doc::Value labels_;
};

}  // namespace ndp::agent
