// Which pods the agent deletes because their GPU is broken. Pure. docs/evict.md has the rules.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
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
  // Until then it may stay if it works. Not set if any of its faults evicts immediately.
  std::optional<WallTime> deadline = {};

  bool MayStay(WallTime now) const { return deadline && now < *deadline; }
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
    kWait,  // for its deadline, or until it fails
    kRetry,
    kNothing,  // the pod has ended, is being deleted, or is gone
  };
  Action action;
  std::string why = {};  // it stays; empty if that is not worth an event
};

EvictionDecision DecideEviction(const PodOnBrokenGpu& pod, const DeletionDryRuns& dry_runs,
                                Duration min_age, WallTime now);

// What follows if a request for a pod has failed.
EvictionDecision AfterFailedRequest(const kube::ApiResponse& answer);

}  // namespace ndp::agent
