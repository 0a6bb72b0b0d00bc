#include "status/state_gauges.h"

#include <algorithm>
#include <map>
#include <ranges>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "base/text.h"
#include "status/gpu_words.h"
#include "status/remote_advice.h"

namespace ndp::status {
namespace {

using StateSamples = std::vector<std::pair<metrics::Labels, double>>;

bool HasRoomForPod(const GpuReport& gpu) {
  if (gpu.memory_shares && !gpu.claim_memory.empty()) {
    std::uint64_t claimed = 0;
    for (const report::ClaimMemoryReport& claim : gpu.claim_memory) claimed += claim.memory_mib;
    return claimed < gpu.memory_mib;
  }
  int ids = 0;
  for (const int each : std::views::values(gpu.offered)) ids += each;
  return gpu.in_use < ids;
}

const char* StateLabel(const NodeReport& node, const GpuReport& gpu) {
  const auto breaks_it = [&gpu](const Condition& each) {
    const Target& target = each.target;
    return each.blocks && each.cause == Cause::kFault && target.Overlaps({.gpu = gpu.uuid}) &&
           (target.resource.empty() || gpu.offered.contains(target.resource));
  };
  const auto kubelet_lacks = [&gpu](const report::ResourceReport& each) {
    return gpu.offered.contains(each.name) && each.registration.registered == false;
  };
  if (gpu.state == GpuState::kUnreadable) return "broken";
  if (gpu.faulty) return std::ranges::any_of(node.conditions, breaks_it) ? "broken" : "fenced";
  if (gpu.state == GpuState::kPartlyObserved) return "partly observed";
  const bool offered = gpu.availability == report::Availability::kAll &&
                       std::ranges::none_of(node.resources, kubelet_lacks);
  if (gpu.in_use > 0) return offered && HasRoomForPod(gpu) ? "partly used" : "used";
  if (!offered) return "not offered";
  return gpu.occupancy == report::Occupancy::kFree ? "free" : "unknown";
}

StateSamples GpuStateSamples(const NodeReport& node) {
  StateSamples samples;
  for (const GpuReport& gpu : AllGpus(node)) {
    samples.push_back({{{"gpu", gpu.uuid},
                        {"index", std::to_string(gpu.index)},
                        {"model", ShortModel(gpu)},
                        {"state", StateLabel(node, gpu)}},
                       1.0});
  }
  for (const std::string& address : UnlistedGpus(node)) {
    samples.push_back({{{"gpu", address}, {"state", "broken"}}, 1.0});
  }
  return samples;
}

std::string KindLabel(const Condition& condition) {
  if (!condition.blocks) return "warning";
  if (condition.cause == Cause::kFault) return "fault";
  return condition.cause == Cause::kOperator ? "fence" : "change";
}

// Prometheus drops a whole scrape for a label that is not UTF-8, and some stores limit the length.
std::string StepLabel(const Condition& condition, const NodeReport& node) {
  constexpr std::size_t kLongestLabel = 1000;
  const std::string step = ForRemoteReader(Printable(condition.next_step), node);
  return step.empty() || step.size() > kLongestLabel ? ForRemoteReader("run: ndp status", node)
                                                     : step;
}

StateSamples ProblemSamples(const NodeReport& node) {
  // One failure often causes several conditions, so all faults of a GPU are one problem.
  std::map<std::tuple<std::string, std::string, std::string>, std::vector<const ConditionReport*>>
      problems;
  for (const ConditionReport& each : node.conditions) {
    const std::string kind = KindLabel(each);
    const bool merges = kind == "fault" && !each.target.gpu.empty();
    problems[{each.target.gpu, kind, merges ? "" : each.reason.name()}].push_back(&each);
  }
  StateSamples samples;
  for (const auto& conditions : std::views::values(problems)) {
    // An XID, or else that the GPU is missing, explains the others. The choice must not depend on
    // their order, or a new ndp pod could start another alert.
    const ConditionReport* cause =
        std::ranges::min(conditions, {}, [](const ConditionReport* each) {
          return std::tuple(!each->reason.xid(), each->reason != Reason::kGpuMissing,
                            -static_cast<int>(each->remedy), each->reason.name());
        });
    const ConditionReport* worst = std::ranges::max(conditions, {}, &Condition::remedy);
    samples.push_back(
        {{{"gpu", cause->target.gpu},
          {"index", NumberText(cause->index)},
          {"kind", KindLabel(*cause)},
          {"reason", cause->reason.name()},
          {"next_step", StepLabel(worst->remedy > cause->remedy ? *worst : *cause, node)}},
         1.0});
  }
  return samples;
}

StateSamples ComputeLimitSamples(const NodeReport& node) {
  StateSamples samples;
  for (const report::GpuReport& gpu : node.gpus) {
    for (const report::SharingReport& sharing : gpu.sharing) {
      if (!sharing.compute_percent) continue;
      samples.push_back({{{"gpu", gpu.uuid},
                          {"index", std::to_string(gpu.index)},
                          {"resource", sharing.resource}},
                         *sharing.compute_percent / 100.0});
    }
  }
  return samples;
}

}  // namespace

void UpdateStateGauges(const report::NodeReport& node, metrics::Registry& metrics) {
  metrics.ReplaceGauges("ndp_gpu_state", "1 for each GPU, with its state.", GpuStateSamples(node));
  metrics.ReplaceGauges(
      "ndp_problems",
      "1 for each problem, with its next step. All faults of a GPU are one problem.",
      ProblemSamples(node));
  metrics.ReplaceGauges("ndp_mps_compute_limit_ratio",
                        "Share of the compute units that MPS allows a client with one share.",
                        ComputeLimitSamples(node));
}

}  // namespace ndp::status
