// Pauses the node's monitors by labels while the plugin asks for it. The labels are the only state:
// whenever no pause is wanted, any agent changes them back. Loop thread only.
#pragma once

#include <optional>

#include "agent/node_program.h"
#include "base/clock.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "os/event_loop.h"

namespace ndp::agent {

class MonitorPause {
 public:
  explicit MonitorPause(const NodeProgram& program);

  // Call this with the node's metadata whenever it has changed.
  void OnNode(const doc::Value& metadata);
  // Call this whenever node.json has changed.
  void ReadRequest();
  // The agent is being stopped, and the next one may never come.
  void End();
  // Whether no label is paused, as far as we know.
  bool is_over() const;

 private:
  void Send(kube::ApiClient::Done done);

  const NodeProgram& program_;
  doc::Value node_;                 // its metadata
  std::optional<WallTime> wanted_;  // the start of the plugin's request
  int pauses_ = 0;                  // how often we have set the labels for it
  MonoTime next_pause_{};
  bool ending_ = false;
  bool sending_ = false;
  os::EventLoop::Handle poll_;
  kube::ApiTask task_;
};

}  // namespace ndp::agent
