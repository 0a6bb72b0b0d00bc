// Tells the cluster in events what is wrong with this node. Loop thread only.
#pragma once

#include <map>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "config/settings.h"
#include "kube/api_client.h"
#include "kube/api_task.h"
#include "os/event_loop.h"
#include "report/node_report.h"

namespace ndp::agent {

// The cluster has one event for each object and reason. A repetition raises its count.
struct FaultEvent {
  // The GPUs of which the same is said.
  struct Part {
    std::set<unsigned> gpus;
    std::string message;
  };

  std::string uid;       // of the pod, or the node's name
  std::string pod = {};  // "namespace/name"; empty for the node
  std::string reason;
  std::string time = {};  // when the newest of its conditions began
  std::vector<Part> parts = {};

  // Always the same, so that an event is not repeated after a restart.
  std::string Name() const;
  std::string Text() const;
};

// The events of the node come first, then those of the pods whose names are known. Pure.
std::vector<FaultEvent> EventsOf(const report::NodeReport& report, const std::string& node);

class FaultReporter {
 public:
  FaultReporter(os::EventLoop& loop, const Clock& clock, kube::ApiClient& api,
                const config::Cluster& cluster);

  // `own`: what the agent itself has to say about the node.
  void Update(const report::NodeReport& report, const std::vector<FaultEvent>& own);

 private:
  bool IsPending(const FaultEvent& event) const;
  void SendEvents(kube::ApiClient::Done done);

  const Clock& clock_;
  kube::ApiClient& api_;
  const std::string node_;
  const std::string oldest_;  // faults that began earlier get no event, except XIDs

  std::vector<FaultEvent> wanted_;
  std::map<std::string, std::string> known_;  // the time of events that the server has, by name
  std::set<std::string> unhealthy_;           // UUIDs of GPUs whose recovery will be an event
  std::set<std::string> recovered_;           // those of them that are Healthy now
  kube::ApiTask events_task_;
};

}  // namespace ndp::agent
