// The cgroup and the directory of a pod, as kubelets 1.25 and 1.31 keep them.
#pragma once

#include <filesystem>
#include <string>

namespace ndp::sim {

enum class PodStage {
  kAdmitted,  // nothing is there yet
  kRunning,
  kStopping,   // deleted by force: the kubelet no longer lists it, but it still runs
  kCompleted,  // its cgroup and volumes are gone, and the kubelet still lists it
  kDeleted,
};

// An empty path is left out.
struct PodFiles {
  std::filesystem::path directories;  // the kubelet's `pods`
  std::filesystem::path cgroups;      // `kubepods`

  void Show(const std::string& pod, PodStage stage) const;
};

}  // namespace ndp::sim
