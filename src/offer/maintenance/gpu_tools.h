// All that a job can do to its GPU. NodeTools is the real one, and the model test has its own. Any
// thread. Every call may block for ever.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>

#include "base/clock.h"
#include "base/result.h"
#include "maintenance/reset_file.h"
#include "nvml/driver.h"

namespace ndp::maintenance {

class GpuTools {
 public:
  virtual ~GpuTools() = default;

  virtual const Clock& clock() const = 0;
  virtual const std::string& pci_bus_id() const = 0;
  // A new session, whose scans have the MIG setup.
  virtual Result<std::shared_ptr<nvml::Driver>> OpenDriver() = 0;

  virtual Result<ResetRecord> ReadRecord() = 0;
  // See ResetFile::Change.
  virtual Status ChangeRecord(const std::function<Status(ResetRecord&)>& change) = 0;

  // See NvidiaSmi and MpsServers.
  virtual Result<bool> HasPersistence() = 0;
  virtual Status SetPersistence(bool on) = 0;
  virtual Status ResetGpu() = 0;
  virtual Status EndIdleMps() = 0;
};

// The GPU as this session shows it.
inline Result<nvml::Gpu> ReadGpuAt(nvml::Driver& driver, const std::string& pci_bus_id) {
  const auto identity = driver.Identify(pci_bus_id);
  if (!identity) return identity.error().ToError();
  auto gpu = driver.ReadGpu(identity->index);
  if (!gpu) return gpu.error().ToError();
  return *std::move(gpu);
}

}  // namespace ndp::maintenance
