// Tells which pods have ended, if the kubelet's checkpoint is wrong about that. Pure.
//
// Kubelets before 1.32 never forget the pod that they admitted last, until they admit another. If
// it has completed, their pod resources API even lists it with its devices. And all kubelets forget
// a pod that is deleted by force, although it runs for its grace period.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>

#include "holders/evidence.h"
#include "holders/pod_traces.h"
#include "resources/pod_devices.h"
#include "rpc/kubelet_client.h"

namespace ndp::holders {

// An optional is not set if this process cannot see it.
struct PodFacts {
  bool is_listed = false;  // the kubelet's answer has one of its devices
  std::optional<bool> has_cgroup = {};
  std::optional<bool> has_directory = {};
  bool has_volumes = false;
  bool was_listed = false, had_cgroup = false, had_volumes = false;
  bool all_have_directories = false;  // so no pod in the kubelet's answer waits for its start
};

// A pod that is being admitted has no traces either. So it has ended only if it has lost them, or
// if the kubelet has lost the pod.
Evidence JudgePod(const PodFacts& pod);

// The UIDs.
std::set<std::string> PodsOf(const resources::PodDevices& devices);
resources::PodDevices DevicesOf(const std::set<std::string>& pods,
                                const resources::PodDevices& all);

class EndedPods {
 public:
  // Call this whenever the checkpoint has changed.
  void OnCheckpoint(const resources::PodDevices& written);
  void OnTraces(const PodTraces& traces);
  // `traces` must be newer than the answer. A static pod can come back, so all are judged again.
  // Returns, by UID, the evidence for each pod that has ended now and had not before.
  std::map<std::string, std::string> OnAnswer(const rpc::PodList& answer, const PodTraces& traces);

  // The checkpoint without the pods that have ended, and with those that still stop.
  resources::PodDevices Held() const;
  std::set<std::string> All() const;
  std::set<std::string> With(Evidence evidence) const;
  // Whether some pod has not been seen to start.
  bool awaits_start() const;
  // Whether some pod has left the checkpoint, and OnTraces has yet to show its end.
  bool awaits_stop() const;
  // Those that may have ended for all we know, and that this kubelet may never forget.
  std::set<std::string> Doubtful() const;

 private:
  struct Pod {
    resources::PodDevices devices;
    PodFacts facts;
    Evidence evidence = Evidence::kUnknown;
    bool is_forgotten = false;  // by the kubelet
    int doubts = 0;             // answers in a row
    int absences = 0;           // the same, of an old kubelet that seems to have lost it
  };

  resources::PodDevices written_;
  std::map<std::string, Pod> pods_;  // by UID
};

}  // namespace ndp::holders
