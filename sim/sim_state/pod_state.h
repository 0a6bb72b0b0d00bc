// How the simulated libraries find their machine in a pod that has only the driver's files.
#pragma once

#include <filesystem>
#include <memory>

#include "sim_state/state.h"

namespace ndp::sim {

// ndp-sim-node links the state among the firmware, which each GPU pod gets. Null if it is not
// there.
inline std::shared_ptr<StateFile> FindStateInPod() {
  std::error_code missing;
  for (const auto& version : std::filesystem::directory_iterator("/lib/firmware/nvidia", missing)) {
    if (auto state = StateFile::Open(version.path() / "gsp_ndp_sim.bin"); state.ok())
      return *std::move(state);
  }
  return nullptr;
}

}  // namespace ndp::sim
