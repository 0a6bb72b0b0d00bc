// The labels that bring the plugin to a node. Loop thread only.
#pragma once

#include <string_view>
#include <vector>

#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "os/event_loop.h"

namespace ndp::agent {

inline constexpr std::string_view kGpuPresent = "nvidia.com/gpu.present";
// Node Feature Discovery sets it in NVIDIA's chart, so people's values select it.
inline constexpr std::string_view kPciPresent = "feature.node.kubernetes.io/pci-10de.present";

// Whether Node Feature Discovery has set a label that brings the plugin. It deletes its labels when
// it is uninstalled.
bool IsPresentByNfd(const doc::Value& metadata);

// Adds labels, and never changes or removes them: if a GPU falls off the bus, the plugin must stay
// to report it.
class PresenceLabels {
 public:
  PresenceLabels(os::EventLoop& loop, kube::ApiClient& api);

  // Call this whenever the Node object has changed. `wanted`: constants.
  void OnNode(const doc::Value& metadata, std::vector<std::string_view> wanted);

 private:
  void Send(kube::ApiClient::Done done);

  kube::ApiClient& api_;
  std::vector<std::string_view> wanted_;
  doc::Value node_;  // its metadata
  kube::ApiTask task_;
};

}  // namespace ndp::agent
