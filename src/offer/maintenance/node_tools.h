// The tools for one GPU of a real node. Any thread; a copy works as well as the original.
#pragma once

#include <atomic>
#include <filesystem>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "config/settings.h"
#include "maintenance/gpu_tools.h"
#include "maintenance/reset_programs.h"

namespace ndp::maintenance {

// For people.
struct ResetPlan {
  std::vector<std::string> steps, obstacles;
};

class NodeTools final : public GpuTools {
 public:
  struct Place {
    const Clock& clock;
    ResetFile file;
    config::Common common;
    std::filesystem::path mps_pipe;  // empty: MPS does not share the GPU
    std::vector<std::string> device_nodes;
    std::string uuid, pci_bus_id;
    config::Deployment deployment = config::Deployment::kNdp;
    std::shared_ptr<std::atomic<int>> sessions;  // counts those of OpenDriver
    // A child process that inherits it keeps the round going if this process is killed.
    int lock_fd = -1;
    std::string node_name = {};
    bool pauses_monitors = false;
  };
  explicit NodeTools(Place place) : place_(std::move(place)) {}

  // See Reset::once.
  void set_resets_once(bool once) { resets_once_ = once; }

  Result<NvidiaSmi> FindSmi() const;
  // Adds what a reset would do. Changes nothing. `users`: the UIDs of the pods that hold the GPU.
  // `monitors`: the names of those with adminAccess.
  void Describe(const std::vector<std::string>& users, const std::vector<std::string>& monitors,
                ResetPlan& plan) const;

  const Clock& clock() const override { return place_.clock; }
  const std::string& pci_bus_id() const override { return place_.pci_bus_id; }
  Result<std::shared_ptr<nvml::Driver>> OpenDriver() override;
  Result<ResetRecord> ReadRecord() override;
  Status ChangeRecord(const std::function<Status(ResetRecord&)>& change) override;
  Result<bool> HasPersistence() override;
  Status SetPersistence(bool on) override;
  Status ResetGpu() override;
  Status EndIdleMps() override;

 private:
  Place place_;
  bool resets_once_ = false;
};

// Empty unless this process lacks capabilities that a privileged container has.
std::string PrivilegeWarning(config::Deployment deployment);

// Creates a node of /dev/nvidia-caps on the host, with its link in /dev/char. NVML does that only
// in the caller's own /dev.
Status CreateCapabilityNode(const config::Common& common, const std::string& path);

}  // namespace ndp::maintenance
