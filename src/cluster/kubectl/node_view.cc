#include "kubectl/node_view.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <ranges>
#include <tuple>
#include <utility>

#include "kubectl/fleet.h"
#include "report/advice.h"
#include "report/awaited_pods.h"

namespace ndp::kubectl {
namespace {

using report::ConditionReport;
using report::ImpactOf;

// Nullopt if the condition is not about a GPU of the pod.
std::optional<Impact> ImpactOnPod(const ConditionReport& condition, const report::NodeReport& node,
                                  const doc::Value& pod) {
  if (!condition.pod.empty())
    return IsAmong(pod, {condition.pod}) ? std::optional(ImpactOf(condition, node)) : std::nullopt;
  if (IsAmong(pod, condition.pods)) return ImpactOf(condition, node);
  const Target& target = condition.target;
  if (target == Target{} && ImpactOf(condition, node) == Impact::kNote) return std::nullopt;
  // Without a driver, the plugin may not know which pods hold GPUs.
  if (target == Target{} && condition.reason == Reason::kDriverUnavailable) return Impact::kWarning;
  // No GPU is advertised under a name that another plugin has taken.
  const bool is_requested = !condition.blocks && RequestOf(pod).contains(target.resource);
  const auto is_its_gpu = [&](const report::GpuReport& gpu) {
    const bool is_target = target.gpu.empty() ? target.resource.empty() || is_requested ||
                                                    gpu.offered.contains(target.resource)
                                              : target.gpu == gpu.uuid;
    return is_target && HoldsGpu(pod, gpu);
  };
  if (std::ranges::none_of(node.gpus, is_its_gpu)) return std::nullopt;
  // A fault lists all pods that it hits.
  const bool is_of_other_device =
      condition.is_fault() || (target.gpu_instance && !IsAmong(pod, report::PodsOn(node, target)));
  return is_of_other_device ? Impact::kNote : ImpactOf(condition, node);
}

void AddOnce(const std::string& text, std::vector<std::string>& to) {
  if (std::ranges::count(to, text) == 0) to.push_back(text);
}

// Returns the finding that the condition has become a part of.
NodeFinding& AddFinding(const ConditionReport& condition, Impact impact,
                        const report::NodeReport& node, std::vector<NodeFinding>& findings) {
  // A setting without effect harms no pod, even if it is about the pod's resource.
  const bool is_of_node = (condition.target == Target{} && condition.pod.empty()) ||
                          condition.reason == Reason::kConfigWarning;
  std::string message = condition.message;
  if (condition.until)
    message += " (until " + report::UtcText(report::TimeOf(condition.until)) + ")";
  NodeFinding finding{.impact = impact,
                      .reason = condition.reason,
                      .remedy = condition.remedy,
                      .harms_pods = impact == Impact::kBroken && condition.is_fault(),
                      .is_of_node = is_of_node,
                      .messages = {message},
                      .next_step = report::NextStepOf(node, condition)};
  auto same = std::ranges::find_if(findings, [&finding](const NodeFinding& each) {
    return each.impact == finding.impact && each.reason == finding.reason &&
           each.next_step == finding.next_step &&
           (each.waits() || each.messages == finding.messages);
  });
  if (same == findings.end()) same = findings.insert(same, std::move(finding));
  AddOnce(message, same->messages);
  if (condition.index) same->gpus.insert(*condition.index);
  if (!condition.target.resource.empty()) same->resources.insert(condition.target.resource);
  return *same;
}

NodeFinding ReleasedDriverFinding(const report::NodeReport& node) {
  const report::Time& until = node.driver.released_until;
  return {
      .impact = Impact::kWarning,
      .is_of_node = true,
      .messages = {fmt::format("the driver was released at {}, so ndp monitors no GPU{}",
                               node.driver.released_since, until.empty() ? "" : " until " + until)},
      .next_step = report::WithKubectlCommands("if the maintenance is finished, run `ndp resume`",
                                               node.node_name)};
}

// The report counts each device under the first reason that blocks it. A fence or a waiting reset
// comes before the fault that it is for, so the devices of such a GPU move to the worse impact.
std::map<Impact, std::int64_t> CountUnhealthy(const report::ResourceReport& resource,
                                              const report::NodeReport& node) {
  std::map<std::string, Impact> mildest;  // by reason
  for (const ConditionReport& each : node.conditions) {
    if (!each.blocks || !each.target.Overlaps({.resource = resource.name})) continue;
    Impact& impact = mildest[each.reason.name()];
    impact = std::max(impact, ImpactOf(each, node));
  }
  std::map<std::string, int> left = resource.unhealthy;
  std::map<Impact, std::int64_t> counts;
  for (const report::GpuReport& gpu : node.gpus) {
    if (!gpu.offered.contains(resource.name)) continue;
    std::string first;
    Impact worst = Impact::kNote;
    for (const ConditionReport& each : node.conditions) {
      if (!each.blocks || !each.target.Overlaps({resource.name, gpu.uuid})) continue;
      if (first.empty()) first = each.reason.name();
      worst = std::min(worst, ImpactOf(each, node));
    }
    if (first.empty() || worst == mildest[first]) continue;
    const int moved = std::min(left[first], gpu.offered.at(resource.name));
    left[first] -= moved;
    counts[worst] += moved;
  }
  for (const auto& [reason, count] : left) {
    // An ID has no condition if it only stays listed for its pod, or is about to leave the list.
    const Reason named = Reason::Named(reason);
    if (named.properties().waits_for_pods) mildest.try_emplace(reason, Impact::kHeld);
    mildest.try_emplace(reason, named == Reason::kNotOffered ? Impact::kChanging : Impact::kBroken);
    counts[mildest[reason]] += count;
  }
  std::int64_t unexplained = std::int64_t{resource.capacity} - resource.healthy;
  for (const std::int64_t count : std::views::values(counts)) unexplained -= count;
  counts[Impact::kBroken] += std::max<std::int64_t>(unexplained, 0);
  return counts;
}

}  // namespace

std::string_view NameOf(Impact impact) {
  constexpr std::string_view kNames[] = {"broken",   "fenced",  "waiting", "waiting",
                                         "degraded", "warning", ""};
  return kNames[std::to_underlying(impact)];
}

std::string NodeFinding::Message() const {
  return (gpus.empty() ? "" : fmt::format("GPU {}: ", fmt::join(gpus, ", "))) + FirstOf(messages);
}

std::string NodeFinding::Step() const {
  if (next_step.empty()) return "";
  return next_step + report::DeletePodsClause(awaited_pods);
}

std::string NodeFinding::Text() const {
  return Message() + (next_step.empty() ? "" : ". Next step: " + Step());
}

std::int64_t NodeView::Count(Impact impact) const {
  std::int64_t sum = 0;
  for (const auto& counts : std::views::values(unhealthy))
    sum += counts.contains(impact) ? counts.at(impact) : 0;
  return sum;
}

NodeView ViewOf(const report::NodeReport& node, const doc::Value* pod) {
  NodeView view;
  if (!node.driver.released_since.empty()) view.findings.push_back(ReleasedDriverFinding(node));
  for (const ConditionReport& condition : node.conditions) {
    const std::optional<Impact> impact =
        pod == nullptr ? ImpactOf(condition, node) : ImpactOnPod(condition, node, *pod);
    if (!impact) continue;
    NodeFinding& finding = AddFinding(condition, *impact, node, view.findings);
    if (*impact == Impact::kNote) continue;
    for (const std::string& awaited : report::AwaitedPods(node, condition)) {
      const bool is_this_pod = pod != nullptr && IsAmong(*pod, {awaited});
      AddOnce(is_this_pod ? FullNameOf(*pod) : awaited, finding.awaited_pods);
    }
    if (condition.evict_at && (!view.evict_at || condition.evict_at < view.evict_at))
      view.evict_at = condition.evict_at;
  }
  std::ranges::stable_sort(view.findings, {}, [pod](const NodeFinding& each) {
    // For a pod, a warning about its GPU matters more than one about the node.
    const bool is_general = pod != nullptr && each.is_node_warning() && !each.is_unusable_driver();
    return std::tuple(each.impact, is_general, each.reason == Reason::kConfigWarning,
                      !each.harms_pods, each.remedy == Remedy::kWait,
                      -static_cast<int>(each.remedy));
  });
  if (pod != nullptr) return view;
  for (const report::ResourceReport& resource : node.resources)
    view.unhealthy[resource.name] = CountUnhealthy(resource, node);
  view.degraded_gpus = std::ranges::count_if(node.gpus, [](const report::GpuReport& gpu) {
    return gpu.degraded && gpu.remedy <= Remedy::kWait && gpu.state != GpuState::kUnhealthy;
  });
  return view;
}

}  // namespace ndp::kubectl
