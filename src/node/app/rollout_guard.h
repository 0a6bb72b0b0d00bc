// Keeps a new instance from becoming ready while it blocks all GPUs that the older instance beside
// it can still use. So a wrong health check costs one node, and not the fleet. Loop thread only.
#pragma once

#include <filesystem>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "base/conditions.h"
#include "base/result.h"
#include "instances/instances.h"
#include "ledger/ledger.h"
#include "os/event_loop.h"
#include "os/part_context.h"
#include "report/node_report.h"

namespace ndp::app {

// One of the faults that together block all devices, if ndp's own checks have found them. Otherwise
// null. Pure.
const Condition* FaultOfAllGpus(const ledger::Ledger& ledger, const Conditions& conditions);

// Whether pods can use a GPU of the older instance. `in_mig_mode`: the UUIDs of the GPUs that this
// instance withholds with MigModeIgnored. Pure.
bool HasUsableGpu(const report::NodeReport& older, const std::set<std::string>& in_mig_mode);

class RolloutGuard {
 public:
  explicit RolloutGuard(os::PartContext context) : context_(std::move(context)) {}
  RolloutGuard(const RolloutGuard&) = delete;
  RolloutGuard& operator=(const RolloutGuard&) = delete;

  // `directory`: the kubelet's. `own`: our control socket.
  void Update(const ledger::Ledger& ledger, const Conditions& conditions,
              const instances::Instances& instances, const std::filesystem::path& directory,
              const std::filesystem::path& own);
  // The last check of a readiness probe. Once it has succeeded, it always does.
  Status Pass();
  bool stops_rollout() const { return older_has_gpu_ == true; }
  // For people. Empty unless the rollout has to stop here.
  std::string Objection() const;

 private:
  void Ask(const std::filesystem::path& directory, const std::filesystem::path& own,
           const std::set<std::string>& in_mig_mode);
  void OnAnswer(bool older_has_gpu);
  void Forget();

  const os::PartContext context_;
  bool has_passed_ = false;
  std::string fault_;                  // empty unless all GPUs are blocked beside another plugin
  std::optional<bool> older_has_gpu_;  // not set until the first query has finished
  std::shared_ptr<char> query_;        // set while one runs; resetting it drops a late answer
  os::EventLoop::Handle pause_;
};

}  // namespace ndp::app
