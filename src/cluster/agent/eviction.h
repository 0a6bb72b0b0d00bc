// Which pods the agent deletes because their GPU is broken. Pure. docs/evict.md has the rules.
#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "base/clock.h"
#include "kube/api_client.h"
#include "report/node_report.h"

namespace ndp::agent {

struct PodOnBrokenGpu {
  std::string uid;
  std::string name_space = {}, name = {};  // empty until the plugin knows them
  std::string fault = {};                  // "GPU 3 needs a reset (Xid48)"
  WallTime since = {};                     // of its earliest fault
};

// By UID: the pods of GPUs that cannot work again without a reset or a reboot.
std::map<std::string, PodOnBrokenGpu> PodsOnBrokenGpus(const report::NodeReport& report);

// No pod has this grace period, so the chart's policy refuses a deletion with it.
inline constexpr std::int64_t kProbeGraceSeconds = 999'999'937;

// The answers to two dry runs of a pod's deletion.
struct DeletionDryRuns {
  kube::ApiResponse probe;  // with kProbeGraceSeconds
  kube::ApiResponse plain;  // it returns the pod
};

struct EvictionDecision {
  enum class Action {
    kEvict,
    kLeave,
    kRetry,
    kNothing,  // the pod has ended, is being deleted, or is gone
  };
  Action action;
  std::string why = {};  // it stays; empty if that is not worth an event
};

EvictionDecision DecideEviction(const PodOnBrokenGpu& pod, const DeletionDryRuns& dry_runs,
                                Duration min_age);

// What follows if a request for a pod has failed.
EvictionDecision AfterFailedRequest(const kube::ApiResponse& answer);

}  // namespace ndp::agent
