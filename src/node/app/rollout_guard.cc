#include "app/rollout_guard.h"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <ranges>
#include <thread>
#include <vector>

#include "base/ids.h"
#include "base/log.h"
#include "report/json.h"
#include "status/control_socket.h"

namespace ndp::app {
namespace {

// One missing answer lets the rollout continue, so a busy instance gets some time.
constexpr Duration kOlderAnswerLimit = std::chrono::seconds(5);
constexpr Duration kOlderQueryPause = std::chrono::seconds(1);

// XIDs and recovery actions are the driver's own verdict, and silence is no verdict at all.
bool IsOwnFinding(const Condition& each) {
  return each.blocks && each.cause == Cause::kFault && !each.reason.xid() &&
         each.reason != Reason::kRecoveryAction && each.reason != Reason::kGpuHangs &&
         each.reason != Reason::kDriverUnavailable;
}

const Condition* OwnFindingOf(const Target& device, const Conditions& conditions) {
  // The layout can change only after the older instance has stopped. Until then, the old layout may
  // not fit the new settings.
  const bool layout_changes =
      std::ranges::count(conditions.Of(ConditionSource::kMaintenance),
                         Reason(Reason::kMigChangePending), &Condition::reason) > 0;
  for (const auto& [source, of_source] : conditions.all()) {
    if (layout_changes && source != ConditionSource::kGpu) continue;
    for (const Condition& each : of_source) {
      if (IsOwnFinding(each) && each.target.Overlaps(device)) return &each;
    }
  }
  return nullptr;
}

std::set<std::string> WithheldForMigMode(const Conditions& conditions) {
  std::set<std::string> gpus;
  for (const Condition& each : conditions.Of(ConditionSource::kResources)) {
    if (each.blocks && each.reason == Reason::kMigModeIgnored) gpus.insert(each.target.gpu);
  }
  return gpus;
}

bool OlderInstanceHasGpu(const std::filesystem::path& directory, const std::filesystem::path& own,
                         const std::set<std::string>& in_mig_mode) {
  const SystemClock clock;
  const auto sockets = status::ControlSockets(directory);
  if (!sockets.ok()) return false;
  for (const std::filesystem::path& socket : std::views::reverse(*sockets)) {
    if (socket.filename() == own.filename()) break;  // the rest are newer
    const auto older =
        report::FromJson(status::Ask(socket, {}, clock, kOlderAnswerLimit).value_or({}));
    if (!older.ok() || (older->device_list && !older->device_list->standby.empty())) continue;
    if (HasUsableGpu(*older, in_mig_mode)) return true;
  }
  return false;
}

}  // namespace

const Condition* FaultOfAllGpus(const ledger::Ledger& ledger, const Conditions& conditions) {
  std::vector<Target> targets;
  for (const Target& device : std::views::keys(ledger.devices))
    targets.push_back(IsAllGpus(device.gpu) ? Target{.resource = device.resource} : device);
  for (const report::GpuReport& gpu : ledger.gpus) {
    if (ledger.devices.empty() && gpu.faulty) targets.push_back({.gpu = gpu.uuid});
  }
  const Condition* fault = nullptr;
  for (const Target& target : targets) {
    fault = OwnFindingOf(target, conditions);
    if (fault == nullptr) break;
  }
  return fault;
}

bool HasUsableGpu(const report::NodeReport& older, const std::set<std::string>& in_mig_mode) {
  return std::ranges::any_of(older.gpus, [&](const report::GpuReport& gpu) {
    // The previous release advertises such a GPU, although it reports that containers cannot use
    // it.
    const auto says_so = [&gpu](const Condition& each) {
      return each.reason == Reason::kMigModeIgnored && each.target.gpu == gpu.uuid;
    };
    if (in_mig_mode.contains(gpu.uuid) && std::ranges::any_of(older.conditions, says_so)) {
      return false;
    }
    return gpu.availability != report::Availability::kNone;
  });
}

void RolloutGuard::Update(const ledger::Ledger& ledger, const Conditions& conditions,
                          const instances::Instances& instances,
                          const std::filesystem::path& directory,
                          const std::filesystem::path& own) {
  if (has_passed_) return;
  const Condition* fault = FaultOfAllGpus(ledger, conditions);
  if (fault == nullptr || !instances.AnotherGpuPluginRuns()) return Forget();
  fault_ = fault->reason.name() + ": " + fault->message;
  // An upgrade that enables MPS always gets here, because MPS follows the new instance's settings.
  if (fault->reason == Reason::kMpsNotReady)
    fault_ += "; if MPS is only starting, wait: the rollout continues when MPS is ready";
  if (query_ == nullptr && !pause_) Ask(directory, own, WithheldForMigMode(conditions));
}

void RolloutGuard::Ask(const std::filesystem::path& directory, const std::filesystem::path& own,
                       const std::set<std::string>& in_mig_mode) {
  query_ = std::make_shared<char>();
  std::thread([this, directory, own, in_mig_mode, loop = context_.loop.poster(),
               query = std::weak_ptr(query_)] {
    loop.Post([this, query, answer = OlderInstanceHasGpu(directory, own, in_mig_mode)] {
      if (!query.expired()) OnAnswer(answer);
    });
  }).detach();
}

void RolloutGuard::OnAnswer(bool older_has_gpu) {
  query_.reset();
  const bool objected = older_has_gpu_ == true;
  older_has_gpu_ = older_has_gpu;
  if (older_has_gpu && !objected) log::Warning("stopping the rollout", {{"why", Objection()}});
  pause_ = context_.loop.After(kOlderQueryPause, [this] {
    pause_.Cancel();
    context_.changed();
  });
}

void RolloutGuard::Forget() {
  fault_.clear();
  older_has_gpu_.reset();
  query_.reset();
  pause_.Cancel();
}

Status RolloutGuard::Pass() {
  if (older_has_gpu_ == true) return Error(Code::kUnavailable, Objection());
  if (!fault_.empty() && !older_has_gpu_.has_value())
    return Error(Code::kUnavailable, "querying the other plugin on this node");
  has_passed_ = true;
  Forget();
  return {};
}

std::string RolloutGuard::Objection() const {
  if (older_has_gpu_ != true) return "";
  return fmt::format(
      "it withholds all GPUs ({}), but the older ndp on this node reports a healthy GPU. Next "
      "step: if the GPUs work, roll back the upgrade. If the fault is real, delete the old ndp "
      "pod on this node to continue the rollout",
      fault_);
}

}  // namespace ndp::app
