// Deletes the pods that eviction.h chooses, one at a time. It stores nothing. Loop thread only.
#pragma once

#include <functional>
#include <map>
#include <string>
#include <vector>

#include "agent/events.h"
#include "agent/eviction.h"
#include "agent/node_program.h"

namespace ndp::agent {

class Evictor {
 public:
  // `changed` is called when there is a new event.
  Evictor(const NodeProgram& program, std::function<void()> changed);

  // Call this at once whenever node.json has changed, so that no pod goes for a fault that is over.
  void ReadFaults();
  // The last decision about each pod.
  std::vector<FaultEvent> Events() const;

 private:
  struct Progress {
    MonoTime due;
    EvictionDecision last{EvictionDecision::Action::kRetry};
    kube::Backoff retries{};
  };

  void Poll();
  bool IsDue(const std::string& uid) const;
  void Examine(const PodOnBrokenGpu& pod);
  void Evict(const PodOnBrokenGpu& pod, const doc::Value& object);
  void Conclude(const PodOnBrokenGpu& pod, const EvictionDecision& decision);
  void Announce(const PodOnBrokenGpu& pod, const char* reason, const std::string& text);

  const NodeProgram& program_;
  const std::function<void()> changed_;
  // All by the pod's UID.
  std::map<std::string, PodOnBrokenGpu> pods_;
  std::map<std::string, Progress> progress_;  // empty while the plugin does not run
  std::map<std::string, FaultEvent> events_;  // they outlast their pods, to be sent
  bool busy_ = false;
  os::EventLoop::Handle poll_;
};

}  // namespace ndp::agent
