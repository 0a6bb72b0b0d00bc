// The devices that CUDA would see in this process: those whose device nodes it has.
#pragma once

#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "sim_state/state.h"

namespace ndp::sim {

struct CudaDevice {
  unsigned slot = 0;  // of its GPU
  std::string uuid;
};

class CudaMachine {
 public:
  // Null if this process is on no simulated machine.
  static std::unique_ptr<CudaMachine> Find();

  const Machine& machine() const { return state_->machine(); }
  std::filesystem::path root() const { return state_->root(); }
  bool HasNode(const std::string& path, unsigned minor) const;
  bool HasUvmError() const;
  // Also follows CUDA_VISIBLE_DEVICES, if that has UUIDs.
  std::vector<CudaDevice> Devices() const;

 private:
  std::shared_ptr<StateFile> state_;
  std::string dev_root_;  // empty in a container
};

}  // namespace ndp::sim
