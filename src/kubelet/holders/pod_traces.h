// What pods leave on the node between their start and their end: a cgroup, a directory and volumes.
// Any thread.
#pragma once

#include <optional>
#include <set>
#include <string>

#include "config/settings.h"
#include "os/host_fs.h"

namespace ndp::holders {

// The chart mounts the node's /sys/fs/cgroup here if the pod needs it.
inline constexpr char kCgroupsMount[] = "/node-cgroups";

// All are UIDs of pods.
struct PodTraces {
  // Of all pods. Not set if this process cannot see them.
  std::optional<std::set<std::string>> cgroups;
  std::optional<std::set<std::string>> directories;
  // Only of the pods that were asked for.
  std::set<std::string> with_processes;
  std::set<std::string> with_volumes;
  std::set<std::string> after_volumes;  // it has run with volumes, which are gone
};

// `files`: the root of this process.
PodTraces ReadPodTraces(const config::Settings& settings, const std::set<std::string>& pods,
                        const os::HostFs& files = os::HostFs());

}  // namespace ndp::holders
