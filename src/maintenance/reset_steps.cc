#include "maintenance/reset_steps.h"

#include <algorithm>

#include "base/text.h"

namespace ndp::maintenance {
namespace {

// Whether the record is that of this reset, and has no result yet. An automatic reset is stored
// only now.
bool Claim(const ResetSteps& reset, ResetRecord& record) {
  const bool open = record.state == ResetState::kWaiting || record.state == ResetState::kRunning;
  if (record.id == reset.id) return open;
  if (!reset.automatic || open) return false;
  record.id = reset.id;
  return true;
}

// An automatic reset counts before it begins, because it can crash the node. If nvidia-smi refuses
// it, it has not reached the GPU, and does not count.
Status ResetAndCount(const ResetSteps& reset, const NvidiaSmi& smi) {
  if (!reset.automatic) return smi.Reset();
  const auto count = [&](ResetRecord& record) {
    record.automatic.push_back(reset.clock.Wall());
    if (record.automatic.size() > kAutoResetsPerDay)
      record.automatic.erase(record.automatic.begin());
    return Status();
  };
  NDP_TRY(reset.file.Change(reset.uuid, count, ResetFile::kLockPatience));
  Status result = smi.Reset();
  if (result.ok() || result.error().code() == Code::kInternal) return result;
  const auto take_back = [](ResetRecord& record) {
    if (!record.automatic.empty()) record.automatic.pop_back();
    return Status();
  };
  NDP_TRY(reset.file.Change(reset.uuid, take_back, ResetFile::kLockPatience));
  return result;
}

}  // namespace

void ResetSteps::Describe(ResetPlan& plan) const {
  if (const auto idle = MpsServers{driver_root, mps_pipe}.FindIdle(); !idle.ok()) {
    plan.obstacles.push_back(idle.error().message());
  } else if (!idle->empty()) {
    plan.steps.push_back("ask the idle MPS server to end: " + Join(*idle, ", "));
  }
  const auto smi = NvidiaSmi::Find(driver_root, pci_bus_id, deployment);
  if (!smi.ok()) return plan.obstacles.push_back(smi.error().message());
  const Result<bool> persistence = smi->HasPersistence();
  if (!persistence.ok()) plan.obstacles.push_back(persistence.error().message());
  for (const std::string& process : smi->Processes()) {
    plan.obstacles.push_back("a process uses the GPU: " + process);
  }
  const auto programs = FindGpuUsers({driver_root, host_root}, device_nodes);
  for (const std::string& program : programs.value_or(std::vector<std::string>())) {
    const std::string line = "a process uses the GPU: " + program.substr(0, program.find(',') + 1);
    const auto is_named = [&](const std::string& each) { return each.starts_with(line); };
    if (std::ranges::none_of(plan.obstacles, is_named)) {
      plan.obstacles.push_back("a program has the GPU open: " + program);
    }
  }
  if (!programs) {
    plan.steps.emplace_back(
        "fail if monitoring has the GPU open; ndp cannot see the node's processes");
  }
  if (persistence.value_or(false)) plan.steps.emplace_back("turn persistence mode off");
  plan.steps.push_back("run " + smi->ResetCommand());
  if (persistence.value_or(false)) plan.steps.emplace_back("turn persistence mode on again");
}

Status ResetSteps::Run(int lock_fd) const {
  NDP_TRY(const NvidiaSmi smi, NvidiaSmi::Find(driver_root, pci_bus_id, deployment, lock_fd));
  // If a broken GPU does not tell its mode, the mode stays as it is.
  const bool persistence = smi.HasPersistence().value_or(false);
  const auto begin = [&](ResetRecord& record) -> Status {
    if (!Claim(*this, record)) return Error(Code::kNotFound, "it was cancelled");
    record.state = ResetState::kRunning;
    record.restore_persistence |= persistence;
    return {};
  };
  NDP_TRY(file.Change(uuid, begin, ResetFile::kLockPatience));
  Status result = MpsServers{driver_root, mps_pipe}.EndIdle();
  if (result.ok() && persistence) result = smi.SetPersistence(false);
  if (result.ok()) result = ResetAndCount(*this, smi);
  if (!result.ok() && result.error().code() == Code::kUnavailable) {
    const auto programs = FindGpuUsers({driver_root, host_root}, device_nodes);
    if (programs && !programs->empty()) {
      result = Error(Code::kUnavailable,
                     result.error().message() +
                         "; these programs have the GPU open: " + Join(*programs, "; "));
    }
  }
  if (result.ok()) {
    result = file.Change(
        uuid,
        [this](ResetRecord& record) {
          record.reset_at = clock.Now();
          return Status();
        },
        ResetFile::kLockPatience);
  }
  const Status restored = RestorePersistence(lock_fd).Context("turn persistence mode on again");
  return result.ok() ? restored : result;
}

Status ResetSteps::WithoutPersistence(int lock_fd, const std::function<Status()>& action) const {
  const auto smi = NvidiaSmi::Find(driver_root, pci_bus_id, deployment, lock_fd);
  if (!smi.ok() || !smi->HasPersistence().value_or(false)) return action();
  ResetSteps of_record = *this;
  // If we are killed, the next instance finds this and turns the mode on again.
  const auto note = [&](ResetRecord& record) {
    of_record.id = record.id;
    record.restore_persistence = true;
    return Status();
  };
  Status off = file.Change(uuid, note, ResetFile::kLockPatience);
  if (off.ok()) off = smi->SetPersistence(false);
  Status result = action();
  if (!result.ok() && !off.ok()) {
    result = Error(result.error().code(),
                   result.error().message() +
                       "; persistence mode could not be turned off: " + off.error().message());
  }
  // Not only if the record says so: the cleanup after a killed instance may just have cleared it.
  Status restored = off.ok() ? smi->SetPersistence(true) : Status();
  if (restored.ok()) restored = of_record.RestorePersistence(lock_fd);
  if (!result.ok() || restored.ok() || !off.ok()) return result;
  return restored.error().WithContext("turn persistence mode on again");
}

Status ResetSteps::RestorePersistence(int lock_fd) const {
  NDP_TRY(ResetRecords records, file.Read());
  if (!records[uuid].restore_persistence) return {};
  NDP_TRY(const NvidiaSmi smi, NvidiaSmi::Find(driver_root, pci_bus_id, deployment, lock_fd));
  if (!smi.HasPersistence().value_or(false)) NDP_TRY(smi.SetPersistence(true));
  return file.Change(
      uuid,
      [this](ResetRecord& record) {
        if (record.id == id) record.restore_persistence = false;
        return Status();
      },
      ResetFile::kLockPatience);
}

Status ResetSteps::Finish(const Status& result) const {
  return file.Change(uuid, [&](ResetRecord& record) {
    if (!Claim(*this, record)) return Status();
    record.state = result.ok() ? ResetState::kDone : ResetState::kFailed;
    record.error = result.ok() ? "" : result.error().message();
    record.ended = clock.Now();
    return Status();
  });
}

}  // namespace ndp::maintenance
