// The steps of one reset, and what they store. Any thread; a copy works as well as the original.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "maintenance/reset_file.h"
#include "maintenance/reset_programs.h"

namespace ndp::maintenance {

inline constexpr std::size_t kAutoResetsPerDay = 2;
inline constexpr int kAmpereCapability = 8;

// For people.
struct ResetPlan {
  std::vector<std::string> steps, obstacles;
};

struct ResetSteps {
  const Clock& clock;
  ResetFile file;
  std::filesystem::path driver_root;
  std::filesystem::path mps_pipe;  // empty: MPS does not share the GPU
  std::filesystem::path host_root;
  std::vector<std::string> device_nodes;
  std::string uuid, pci_bus_id;
  std::string id;  // of its record
  bool automatic = false;
  config::Deployment deployment = config::Deployment::kNdp;

  // These block on NVIDIA's programs.
  // Adds what Run would do. Changes nothing.
  void Describe(ResetPlan& plan) const;
  // The GPU must be free, and the driver closed.
  Status Run(int lock_fd) const;
  // For another action that resets the GPU. If the mode cannot be turned off, it is still tried.
  Status WithoutPersistence(int lock_fd, const std::function<Status()>& action) const;
  // If the record says that it is needed.
  Status RestorePersistence(int lock_fd = -1) const;

  // Stores the result, unless the reset was cancelled or has a result already.
  Status Finish(const Status& result) const;
};

}  // namespace ndp::maintenance
