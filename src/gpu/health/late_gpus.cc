#include "health/late_gpus.h"

namespace ndp::health {

void LateGpus::OnScan(const inventory::MachineState& found, const os::HostFs& host) {
  if (!has_scanned_) known_ = found.unlisted;
  has_scanned_ = true;
  for (const inventory::Gpu& gpu : found.gpus) known_.insert(gpu.pci_bus_id);
  late_.clear();
  for (const std::string& address : found.unlisted) {
    if (!known_.contains(address) && host.Exists("/proc/driver/nvidia/gpus/" + address))
      late_.insert(address);
  }
}

void LateGpus::Explain(Condition& missing) {
  missing.message += "; it appeared after ndp had started";
  missing.next_step =
      "delete ndp's pod on this node, or restart ndp.service, so that ndp gets access to the new "
      "GPU";
  missing.remedy = Remedy::kNone;
}

}  // namespace ndp::health
