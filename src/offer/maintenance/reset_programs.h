// Runs NVIDIA's programs for the reset of one GPU: NVML has no public call for it. Any thread. All
// functions except Find block, perhaps for ever.
#pragma once

#include <filesystem>
#include <string>
#include <vector>

#include "base/result.h"
#include "config/settings.h"

namespace ndp::maintenance {

class NvidiaSmi {
 public:
  // The GPU is named by its address: NVML finds no UUID while any GPU is lost. The program inherits
  // `lock_fd`.
  static Result<NvidiaSmi> Find(const std::filesystem::path& driver_root,
                                const std::string& pci_bus_id, config::Deployment deployment,
                                int lock_fd = -1);

  // False also if a broken GPU does not tell.
  Result<bool> HasPersistence() const;
  Status SetPersistence(bool on) const;
  // "4711, python3". Without MPS servers. Monitoring programs do not show here.
  std::vector<std::string> Processes() const;
  // The error is kInternal if the reset may have begun, kNotFound if there is no driver, and
  // kUnavailable if the GPU is in use. Then it is tried again a few times, unless `once` is set.
  Status Reset(bool once = false) const;
  std::string ResetCommand() const;

 private:
  Result<std::string> Run(const std::vector<std::string>& arguments) const;

  std::vector<std::string> command_, environment_;
  config::Deployment deployment_ = config::Deployment::kNdp;
  int lock_fd_ = -1;
};

// An MPS server stays after its last client, and keeps all GPUs of its resource open.
struct MpsServers {
  std::filesystem::path driver_root;
  std::filesystem::path pipe_directory;  // empty: MPS does not share the GPU

  // Their PIDs. An error if one has clients, or does not say.
  Result<std::vector<std::string>> FindIdle() const;
  // Asks them to end. The control daemon starts another one for the next client.
  Status EndIdle() const;
};

}  // namespace ndp::maintenance
