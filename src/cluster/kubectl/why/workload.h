// `kubectl ndp why` for a Job, Deployment, StatefulSet or DaemonSet: the workload's own trouble, or
// the pod that tells most.
#pragma once

#include <string>
#include <string_view>

#include "doc/value.h"
#include "kube/api_message.h"
#include "kubectl/access/cluster.h"
#include "kubectl/print.h"

namespace ndp::kubectl {

struct WorkloadKind {
  std::string_view name, group, short_name;
  std::string_view ready_key = {}, updated_key = {};  // in the status

  bool operator==(const WorkloadKind&) const = default;
};

inline constexpr WorkloadKind kJob{"Job", "batch", "job"},
    kDeployment{"Deployment", "apps", "deploy", "readyReplicas", "updatedReplicas"},
    kStatefulSet{"StatefulSet", "apps", "sts", "readyReplicas", "updatedReplicas"},
    kDaemonSet{"DaemonSet", "apps", "ds", "numberReady", "updatedNumberScheduled"};

// `type`: as kubectl takes it before a slash, such as "sts" or "deployments.v1.apps". Null for
// other types.
const WorkloadKind* WorkloadKindNamed(std::string_view type);

kube::ApiResponse ReadWorkload(Cluster& cluster, const WorkloadKind& kind,
                               const std::string& name_space, const std::string& name);

struct WorkloadAnswer {
  std::string pod;  // to be explained; then `answer` has only details
  Answer answer;
  bool is_missing = false;  // it cannot create a pod
};

// Lists the workload's pods and the events of its namespace, unless it is a complete Job.
WorkloadAnswer ExplainWorkload(Cluster& cluster, const WorkloadKind& kind,
                               const doc::Value& object);

// Whether the object of a FailedCreate event is gone, or has its pods by now. False if that cannot
// be read. Events alone do not tell: after 25 of one type for an object, Kubernetes records only
// one in five minutes.
bool IsRefusalOutdated(Cluster& cluster, const std::string& name_space, const doc::Value& event);

}  // namespace ndp::kubectl
