#include "sim_kubelet/pod_files.h"

#include <fstream>
#include <system_error>

namespace ndp::sim {

void PodFiles::Show(const std::string& pod, PodStage stage) const {
  namespace fs = std::filesystem;
  // The name comes from a command, and must not lead to another directory.
  if (pod.empty() || pod.starts_with('.') || pod.contains('/')) return;
  const bool runs = stage == PodStage::kRunning || stage == PodStage::kStopping;
  std::error_code ignored;
  const auto show = [&ignored](const fs::path& path, bool exists) {
    fs::create_directories(exists ? path : path.parent_path(), ignored);
    if (!exists) fs::remove_all(path, ignored);
  };
  if (!cgroups.empty()) {
    const fs::path cgroup = cgroups / "besteffort" / ("pod" + pod);
    show(cgroup, runs);
    if (runs) std::ofstream(cgroup / "pids.current") << "2\n";
  }
  if (directories.empty()) return;
  if (!runs && stage != PodStage::kCompleted) return show(directories / pod, false);
  show(directories / pod / "volumes/kubernetes.io~projected/token", runs);
  show(directories / pod / "containers/main", true);
}

}  // namespace ndp::sim
