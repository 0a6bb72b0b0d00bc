// The NodeFeature object of this node. Node Feature Discovery makes node labels of it. Loop thread
// only.
#pragma once

#include <optional>
#include <string>

#include "agent/label_batches.h"
#include "base/clock.h"
#include "config/settings.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "labels/labels.h"
#include "os/event_loop.h"

namespace ndp::agent {

// The object with these labels; `now` is the present one, or null. Pure.
doc::Value NodeFeatureObject(doc::Value now, const std::string& node, const labels::Labels& labels,
                             const doc::Value& owners);

class NodeFeature {
 public:
  NodeFeature(os::EventLoop& loop, kube::ApiClient& api, config::Cluster cluster, WallTime started);

  // Says which option is missing.
  static Status Check(const config::Cluster& cluster);

  // Two programs must not fight over the object. During an update the newer pod wins. Other changes
  // are undone after a minute.
  void Publish(labels::Labels labels);
  // The same, but tries it only once.
  void PublishOnce(labels::Labels labels, kube::ApiClient::Done done);
  // Call this with the node's metadata. If another pod may have changed our labels, the object
  // is checked.
  void OnNode(const doc::Value& metadata);

 private:
  void RepairLater();
  void ReadPod(const std::string& name, kube::ApiClient::Done done);
  // Sends the object, unless that pod exists and is newer than ours.
  void TakeOverFrom(const std::string& pod, kube::ApiClient::Done done);
  void Send(kube::ApiClient::Done done);
  void SendObject(kube::ApiClient::Done done, const std::string& former_owner = "");

  os::EventLoop& loop_;
  kube::ApiClient& api_;
  const config::Cluster cluster_;
  const std::string writer_;  // see kWriterAnnotation
  doc::Value node_labels_;
  std::string node_writer_;
  doc::Value owners_;           // of the object; null while they are not known
  std::string owner_error_;     // why not. Without owners, the labels stay after an uninstall
  std::string creation_order_;  // of our pod; see CreationOrder
  std::string other_owner_;     // another pod that owns the object, until it has been checked
  std::string other_writer_;    // its kWriterAnnotation
  labels::Labels labels_;       // that should be there
  labels::Labels sent_;         // in the request that is under way
  std::optional<labels::Labels> published_;  // that were there once
  LabelBatches batches_;
  bool has_batch_ = false;  // the request that is under way is the one that writes
  kube::ApiTask task_;
  os::EventLoop::Handle repair_;
};

}  // namespace ndp::agent
