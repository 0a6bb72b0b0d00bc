#include "maintenance/reset_steps.h"

namespace ndp::maintenance {
namespace {

bool IsOpen(const ResetRecord& record) {
  return record.state == ResetState::kWaiting || record.state == ResetState::kRunning;
}

// Whether the record is that of this reset, and has no result yet. An automatic reset is stored
// only now.
bool Claim(const Reset& reset, ResetRecord& record) {
  if (record.id == reset.id) return IsOpen(record);
  if (!reset.automatic || IsOpen(record)) return false;
  record.id = reset.id;
  return true;
}

// An automatic reset counts before it begins, because it can crash the node. If nvidia-smi refuses
// it, it has not reached the GPU, and does not count.
Status ResetAndCount(const Reset& reset, GpuTools& tools) {
  if (!reset.automatic) return tools.ResetGpu();
  const auto count = [&](ResetRecord& record) {
    record.automatic.push_back(tools.clock().Wall());
    if (record.automatic.size() > kAutoResetsPerDay)
      record.automatic.erase(record.automatic.begin());
    return Status();
  };
  NDP_TRY(tools.ChangeRecord(count));
  Status result = tools.ResetGpu();
  if (result.ok() || result.error().code() == Code::kInternal) return result;
  const auto take_back = [](ResetRecord& record) {
    if (!record.automatic.empty()) record.automatic.pop_back();
    return Status();
  };
  NDP_TRY(tools.ChangeRecord(take_back));
  return result;
}

// In some virtual machines nvidia-smi succeeds, and the GPU is not reset: NVIDIA/mig-parted#9. If
// the GPU cannot be read, the check after the round says so.
Status CheckTrace(GpuTools& tools) {
  const auto driver = tools.OpenDriver();
  if (!driver.ok()) return {};
  const auto gpu = ReadGpuAt(**driver, tools.pci_bus_id());
  if (!gpu.ok() || !gpu->mig_mode) return {};
  if (gpu->mig_devices.empty() && gpu->mig_mode->current == gpu->mig_mode->pending) return {};
  return Error(Code::kInternal,
               std::string("nvidia-smi reports success, but the GPU was not reset: ") +
                   (gpu->mig_devices.empty() ? "its new MIG mode is still pending"
                                             : "it still has its MIG devices") +
                   "; drain and reboot the node instead");
}

}  // namespace

Status RunReset(const Reset& reset, GpuTools& tools) {
  // If a broken GPU does not tell its mode, the mode stays as it is.
  const bool persistence = tools.HasPersistence().value_or(false);
  const auto begin = [&](ResetRecord& record) -> Status {
    if (!Claim(reset, record)) return Error(Code::kNotFound, "it was cancelled");
    record.state = ResetState::kRunning;
    record.restore_persistence |= persistence;
    return {};
  };
  NDP_TRY(tools.ChangeRecord(begin));
  Status result = tools.EndIdleMps();
  if (result.ok() && persistence) result = tools.SetPersistence(false);
  if (result.ok()) result = ResetAndCount(reset, tools);
  if (result.ok() && reset.leaves_trace) result = CheckTrace(tools);
  if (result.ok()) {
    result = tools.ChangeRecord([&](ResetRecord& record) {
      record.reset_at = tools.clock().Now();
      return Status();
    });
  }
  const Status restored =
      RestorePersistence(reset.id, tools).Context("turn persistence mode on again");
  if (!result.ok() || restored.ok()) return result;
  return Error(Code::kInternal, restored.error().message());
}

std::string WithCause(std::string failure, const std::string& cause) {
  failure.insert(std::min(failure.find(kBeforeAdvice), failure.size()), "; " + cause);
  return failure;
}

Status WithoutPersistence(GpuTools& tools, const std::function<Status()>& action) {
  if (!tools.HasPersistence().value_or(false)) return action();
  std::string id;
  // If we are killed, the next instance finds this and turns the mode on again.
  Status off = tools.ChangeRecord([&](ResetRecord& record) {
    id = record.id;
    record.restore_persistence = true;
    return Status();
  });
  if (off.ok()) off = tools.SetPersistence(false);
  Status result = action();
  if (!result.ok() && !off.ok()) {
    result = Error(result.error().code(),
                   WithCause(result.error().message(),
                             "persistence mode could not be turned off: " + off.error().message()));
  }
  // Not only if the record says so: the cleanup after a killed instance may just have cleared it.
  Status restored = off.ok() ? tools.SetPersistence(true) : Status();
  if (restored.ok()) restored = RestorePersistence(id, tools);
  if (!result.ok() || restored.ok() || !off.ok()) return result;
  return restored.error().WithContext("turn persistence mode on again");
}

Status RestorePersistence(const std::string& id, GpuTools& tools) {
  NDP_TRY(const ResetRecord stored, tools.ReadRecord());
  if (!stored.restore_persistence) return {};
  if (!tools.HasPersistence().value_or(false)) NDP_TRY(tools.SetPersistence(true));
  return tools.ChangeRecord([&](ResetRecord& record) {
    if (record.id == id) record.restore_persistence = record.interrupted = false;
    return Status();
  });
}

void RequestReset(const std::string& id, ResetRecord& record) {
  if (IsOpen(record)) return;
  record.id = id;
  record.state = ResetState::kWaiting;
}

Status CancelReset(ResetRecord& record) {
  if (record.state == ResetState::kRunning) {
    return Error(Code::kUnsupported, "the reset has begun, and cannot be cancelled");
  }
  if (record.state != ResetState::kWaiting && record.state != ResetState::kFailed) {
    return Error(Code::kUnsupported,
                 "no `ndp reset` waits for it; a fence stops an automatic reset");
  }
  record.state = ResetState::kNone;
  record.error.clear();
  record.interrupted = false;
  return {};
}

void SetResult(const Reset& reset, const Status& result, MonoTime now, ResetRecord& record) {
  if (!Claim(reset, record)) return;
  const bool lost_driver =
      reset.repeats && !result.ok() && result.error().code() == Code::kNotFound;
  record.interrupted = lost_driver && reset.automatic && record.restore_persistence;
  if (reset.repeats) {
    const ResetState before = record.error.empty() ? ResetState::kNone : ResetState::kFailed;
    record.state = reset.automatic ? before : ResetState::kWaiting;
    return;
  }
  record.state = result.ok() ? ResetState::kDone : ResetState::kFailed;
  record.error = result.ok() ? "" : result.error().message();
  record.ended = now;
}

}  // namespace ndp::maintenance
