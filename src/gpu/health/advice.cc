#include "health/advice.h"

#include <fmt/format.h>

#include "inventory/pci_bus.h"

namespace ndp::health {
namespace {

constexpr const char* kDrainAndReboot = "drain and reboot the node";

Advice ResetAdvice(const std::string& gpu) {
  return {Remedy::kReset, fmt::format("reset the GPU: ndp reset {}; if that is not possible, {}",
                                      gpu, kDrainAndReboot)};
}

Advice ActionAdvice(int action, const std::string& gpu) {
  switch (action) {
    case 1:
    case 4:
      return ResetAdvice(gpu);
    case 2:
    case 7:
      return {Remedy::kReboot, kDrainAndReboot};
    case 3:
      return {Remedy::kNone, "stop the applications that use peer-to-peer traffic with this GPU"};
    case 6:
      return {Remedy::kBusReset, "reset the PCI bus of the GPU, or reboot the node"};
    default:
      return {Remedy::kNone, "see NVIDIA's documentation of GPU recovery actions"};
  }
}

}  // namespace

Advice AdviceFor(const Fault& fault, const std::string& gpu) {
  const Reason& reason = fault.condition.reason;
  if (reason == Reason::kGpuMissing) return {Remedy::kReboot, MissingGpuNextStep(gpu)};
  if (reason == Reason::kRecoveryAction) return ActionAdvice(fault.code, gpu);
  // nvidia-smi cannot reach a GPU that has fallen off the bus.
  if (reason == Reason::Xid(79) || (reason == Reason::kGpuLost && fault.code == nvml::kGpuIsLost)) {
    return {Remedy::kReboot,
            fmt::format("{}; if the GPU does not return, {}; if it is lost again, check its power, "
                        "cooling and slot",
                        kDrainAndReboot, inventory::kPowerCycleStep)};
  }
  return ResetAdvice(gpu);
}

Remedy RemedyOf(Check check, bool blocks) {
  if (check == Check::kRowRemap) return blocks ? Remedy::kReplace : Remedy::kReset;
  return check == Check::kRetiredPages ? Remedy::kReset : Remedy::kNone;
}

std::string MissingGpuNextStep(const std::string& gpu) {
  return fmt::format(
      "look for NVRM and PCIe errors in the kernel log ({}, whereas Blackwell needs the open "
      "module); {}; if the GPU remains missing, {}; if that fails too, reseat or replace the GPU; "
      "after a repair without a reboot, or if the GPU was removed on purpose: ndp health clear {}",
      inventory::kOldCardHint, kDrainAndReboot, inventory::kPowerCycleStep, gpu);
}

}  // namespace ndp::health
