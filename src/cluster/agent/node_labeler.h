// Puts ndp's labels on the Node object, and keeps them there. Loop thread only.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "agent/election.h"
#include "agent/label_batches.h"
#include "base/clock.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "labels/labels.h"
#include "os/event_loop.h"

namespace ndp::agent {

// The names of the labels that ndp has set, with commas. Only these are ever removed.
inline constexpr std::string_view kLabelsAnnotation = "nvidia.com/ndp.labels";

// Those in kLabelsAnnotation that the node has, with their values.
labels::Labels OwnLabels(const doc::Value& metadata);

// Changes the metadata of a node, but only if it still is `seen`. Otherwise the answer is 409.
kube::ApiRequest NodeMetadataPatch(const doc::Value& seen, doc::Value changes);

class NodeLabeler {
 public:
  NodeLabeler(os::EventLoop& loop, const Clock& clock, kube::ApiClient& api);

  // In kWriterAnnotation.
  const std::string& name() const { return election_.name(); }
  void Publish(const labels::Labels& labels);
  // Call this whenever the Node object has changed.
  void OnNode(const doc::Value& metadata);

 private:
  void Send(kube::ApiClient::Done done);
  void Patch(doc::Value changes, kube::ApiClient::Done done);

  kube::ApiClient& api_;
  std::optional<labels::Labels> wanted_;
  bool applied_ = false;          // the node has had wanted_
  doc::Value node_;               // its metadata
  std::string outdated_version_;  // of node_; the watch will bring a newer one
  Election election_;
  LabelBatches batches_;
  kube::ApiTask task_;
};

}  // namespace ndp::agent
