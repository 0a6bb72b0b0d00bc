// Keeps one condition in the status of the Node. Loop thread only.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "agent/election.h"
#include "agent/node_program.h"
#include "agent/verdicts.h"
#include "base/result.h"
#include "doc/value.h"
#include "kube/api_client.h"
#include "kube/api_task.h"

namespace ndp::agent {

// Whether ndp may use this type for its second condition.
Status CheckRepairType(std::string_view type);

class NodeCondition {
 public:
  // The verdict by the plugin's newest files if the node had the condition `own`. Not set if there
  // is none. It must not call Set.
  using Newest = std::function<std::optional<Verdict>(const Verdict& own)>;

  // `changed` is called when other_writer_since has changed. A verdict that another agent has
  // replaced is not restored while `newest` has another status, because that agent may know better.
  NodeCondition(const NodeProgram& program, std::string type, std::function<void()> changed,
                Newest newest);

  // `insists`: put it back if another agent changes it. One whose plugin is down does not, because
  // the other pod of an upgrade may be serving the node.
  void Set(const Verdict& verdict, bool insists);
  // Until the next Set, as if `insists` had been false.
  void StopInsisting() { insists_ = false; }
  // Call this with the whole Node whenever it has changed.
  void OnNode(const doc::Value& node);

  const std::string& type() const { return type_; }
  bool is_true() const { return wanted_ && wanted_->status == "True"; }
  // What an agent of ndp has last written to the node, as far as we know. Empty texts if none has.
  const Verdict& present() const { return present_; }
  bool is_sent() const { return wanted_ == sent_; }
  // Empty unless another program has a condition of this type. We leave it alone then.
  const std::string& other_writer_since() const { return other_writer_since_; }

 private:
  void Send(kube::ApiClient::Done done);
  bool IsOutdated(const Verdict& verdict) const;
  std::optional<kube::ApiRequest> Change(const doc::Value& node, const Verdict& verdict);
  // The node's condition of our type, or null. Notes whether another program has written it.
  const doc::Value& Inspect(const doc::Value& node);

  const NodeProgram& program_;
  const std::string type_;
  const std::string mark_;  // begins each message, if other programs may know the type
  const std::function<void()> changed_;
  const Newest newest_;
  std::optional<Verdict> wanted_, sent_;
  std::optional<Verdict> seen_;  // by the watch; empty texts if the node has none
  Verdict present_;
  bool insists_ = false;
  std::string node_uid_;
  int node_replaced_ = 0;  // how often
  std::string other_writer_since_;
  Election turns_;
  kube::ApiTask task_;
};

}  // namespace ndp::agent
