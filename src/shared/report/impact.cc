#include "report/impact.h"

#include <algorithm>

namespace ndp::report {

Impact ImpactOf(const Condition& condition, const NodeReport& node) {
  const ReasonProperties& reason = condition.reason.properties();
  const bool clears_by_itself = condition.remedy == Remedy::kWait;
  if (condition.blocks) {
    if (condition.cause == Cause::kOperator) return Impact::kFenced;
    if (condition.cause == Cause::kFault) return Impact::kBroken;
    if (condition.awaits_pods || reason.waits_for_pods) return Impact::kHeld;
    return clears_by_itself ? Impact::kChanging : Impact::kBroken;
  }
  if (reason.severity == Severity::kNote) return Impact::kNote;
  if (reason.event == EventRule::kIfLasting && clears_by_itself) return Impact::kNote;
  const auto gpu = std::ranges::find(node.gpus, condition.target.gpu, &GpuReport::uuid);
  const bool is_degraded =
      reason.severity == Severity::kDegraded && gpu != node.gpus.end() && gpu->degraded;
  return is_degraded ? Impact::kDegraded : Impact::kWarning;
}

bool NeedsMention(const Reason& reason, Impact impact) {
  return impact == Impact::kDegraded || impact == Impact::kWarning ||
         reason.properties().troubles_node;
}

}  // namespace ndp::report
