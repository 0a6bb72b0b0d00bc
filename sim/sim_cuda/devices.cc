#include "sim_cuda/devices.h"

#include <dlfcn.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>

#include "sim_state/mig.h"
#include "sim_state/pod_state.h"
#include "sim_state/uvm.h"

namespace ndp::sim {

std::unique_ptr<CudaMachine> CudaMachine::Find() {
  auto found = std::make_unique<CudaMachine>();
  Dl_info self{};
  dladdr(kStateInSys, &self);
  std::error_code ignored;
  for (auto directory = std::filesystem::canonical(self.dli_fname, ignored).parent_path();
       directory.has_relative_path(); directory = directory.parent_path()) {
    if (auto state = StateFile::Open(directory / kStatePath); state.ok()) {
      found->state_ = *std::move(state);
      found->dev_root_ = directory / (found->machine().gke ? "" : found->machine().driver_root);
      return found;
    }
  }
  for (const char* path : {kStatePath, kStateInSys}) {
    if (auto state = StateFile::Open(std::filesystem::path("/") / path); state.ok()) {
      found->state_ = *std::move(state);
      return found;
    }
  }
  found->state_ = FindStateInPod();
  return found->state_ ? std::move(found) : nullptr;
}

bool CudaMachine::HasNode(const std::string& path, unsigned minor) const {
  struct stat node{};
  if (stat((dev_root_ + path).c_str(), &node) == 0) {
    return S_ISCHR(node.st_mode) && gnu_dev_minor(node.st_rdev) == minor;
  }
  std::ifstream listed(dev_root_ + "/dev.list");
  for (std::string line; std::getline(listed, line);) {
    if (line.starts_with(path + " ")) return true;
  }
  return false;
}

bool CudaMachine::HasUvmError() const { return UvmHasFailed(dev_root_ + "/dev"); }

std::vector<CudaDevice> CudaMachine::Devices() const {
  std::vector<CudaDevice> devices;
  const auto has_capability = [this](unsigned minor) {
    return HasNode("/dev/nvidia-caps/nvidia-cap" + std::to_string(minor), minor);
  };
  for (unsigned i = 0; i < machine().gpu_count; ++i) {
    const unsigned slot = machine().order[i];
    const Gpu& gpu = machine().gpus[slot];
    const bool has_node = machine().platform == Platform::kWsl
                              ? HasNode("/dev/dxg", 125)
                              : HasNode("/dev/nvidia" + std::to_string(slot), slot);
    if (gpu.state == GpuState::kLost || !has_node) continue;
    if (!gpu.mig_mode) devices.push_back({slot, gpu.uuid});
    for (const MigDevice& mig : gpu.mig) {
      const unsigned minor = InstanceMinor(slot, mig.gpu_instance);
      if (mig.used && has_capability(minor) && has_capability(minor + 1 + mig.compute_instance)) {
        devices.push_back({slot, mig.uuid});
      }
    }
  }
  if (const char* visible = std::getenv("CUDA_VISIBLE_DEVICES")) {
    std::erase_if(devices,
                  [&](const auto& each) { return !std::string_view(visible).contains(each.uuid); });
  }
  return devices;
}

}  // namespace ndp::sim
