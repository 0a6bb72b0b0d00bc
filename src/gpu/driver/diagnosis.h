// Why the driver cannot be used, and what to do. For the status and `ndp doctor`. Any thread.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "base/result.h"
#include "config/settings.h"
#include "inventory/pci_bus.h"

namespace ndp::driver {

inline constexpr char kVersionMismatchStep[] =
    "drain and reboot the node to load the matching kernel module; if the versions still differ, "
    "reinstall the driver";
std::string VersionMismatchText(std::string_view library, std::string_view module);

struct DriverEvidence {
  Code error = Code::kUnavailable;  // of opening NVML
  bool has_worked = false;          // since the plugin started
  inventory::PciBus bus;
  bool has_no_gpu_hardware = false;
  std::optional<std::string> module_version;
  std::string library_version;       // empty if unknown
  bool library_is_injected = false;  // into this container, so it does not follow the node's
  std::string node_name;
};
// Reads only files.
DriverEvidence ReadDriverEvidence(const config::Settings& settings, Code error, bool has_worked);

struct Diagnosis {
  std::string cause;      // empty if the error itself says all that is known
  std::string next_step;  // empty if the only known problem is that NVML was not found

  Error Explain(const Error& error) const {
    return cause.empty() ? error : error.WithContext(cause);
  }
  std::string StepOr(const std::string& other) const {
    return next_step.empty() ? other : next_step;
  }
};
Diagnosis Diagnose(const DriverEvidence& evidence);
// For an NVML that works and lists no GPU. Not set unless nouveau or Nova is the cause.
std::optional<Diagnosis> DiagnoseNoGpus(const inventory::PciBus& bus);

}  // namespace ndp::driver
