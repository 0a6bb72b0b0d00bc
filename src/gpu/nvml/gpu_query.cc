#include "nvml/gpu_query.h"

namespace ndp::nvml {

Reply<> GpuQuery::CheckReached() const {
  if (unreachable_) return std::unexpected(*unreachable_);
  return {};
}

Reply<> GpuQuery::CheckGate() {
  const std::optional<Failure> refusal =
      lib.is_abandoned ? Failure{kUninitialized, "nvml", "the session is closing"}
                       : gates_.Refusal(pci_bus_id_);
  if (!refusal) return {};
  unreachable_ = refusal;
  return std::unexpected(*refusal);
}

Reply<> GpuQuery::OnEnded(const EndedCall& call, const Failure* failure) {
  const bool is_gone = failure != nullptr && (failure->needs_reset() || failure->driver_gone());
  if (is_gone && !unreachable_) unreachable_ = *failure;
  const Timeout timeout = gates_.Judge(pci_bus_id_, call);
  if (timeout == Timeout::kPerhaps) ++doubtful_calls_;
  if (timeout != Timeout::kYes && doubtful_calls_ < 2) return {};
  gates_.Close(pci_bus_id_, call.function);
  return CheckGate();
}

}  // namespace ndp::nvml
