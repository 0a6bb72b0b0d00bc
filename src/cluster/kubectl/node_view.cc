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

// A pod, and what many conditions are compared with.
class PodOnGpus {
 public:
  PodOnGpus(const report::NodeReport& node, const doc::Value& pod, DeviceCounts request)
      : node_(node),
        name_(FullNameOf(pod)),
        uid_(pod.At("metadata").TextAt("uid")),
        request_(std::move(request)) {
    for (const report::GpuReport& gpu : node.gpus) {
      if (IsIn(gpu.pods)) gpus_.push_back(&gpu);
    }
  }

  const std::string& name() const { return name_; }
  bool Is(const std::string& pod) const { return pod == name_ || pod == uid_; }

  // Nullopt if the condition is not about a GPU of the pod.
  std::optional<Impact> ImpactOn(const ConditionReport& condition) const {
    if (!condition.pod.empty())
      return Is(condition.pod) ? std::optional(ImpactOf(condition, node_)) : std::nullopt;
    if (IsIn(condition.pods)) return ImpactOf(condition, node_);
    const Target& target = condition.target;
    if (target == Target{} && ImpactOf(condition, node_) == Impact::kNote) return std::nullopt;
    // Without a driver, the plugin may not know which pods hold GPUs.
    if (target == Target{} && condition.reason == Reason::kDriverUnavailable)
      return Impact::kWarning;
    // No GPU is advertised under a name that another plugin has taken.
    const bool is_requested = !condition.blocks && request_.contains(target.resource);
    const auto is_target = [&](const report::GpuReport* gpu) {
      return target.gpu.empty()
                 ? target.resource.empty() || is_requested || gpu->offered.contains(target.resource)
                 : target.gpu == gpu->uuid;
    };
    if (std::ranges::none_of(gpus_, is_target)) return std::nullopt;
    // A fault lists all pods that it hits.
    const bool is_of_other_device =
        condition.is_fault() || (target.gpu_instance && !IsIn(report::PodsOn(node_, target)));
    return is_of_other_device ? Impact::kNote : ImpactOf(condition, node_);
  }

 private:
  bool IsIn(const std::vector<std::string>& pods) const {
    return std::ranges::any_of(pods, [this](const std::string& pod) { return Is(pod); });
  }

  const report::NodeReport& node_;
  const std::string name_, uid_;
  const DeviceCounts request_;
  std::vector<const report::GpuReport*> gpus_;  // that it holds
};

// A setting without effect harms no pod, even if it is about the pod's resource.
bool IsOfNode(const ConditionReport& condition) {
  return (condition.target == Target{} && condition.pod.empty()) ||
         condition.reason == Reason::kConfigWarning;
}

// Returns the index of the finding that the condition has become a part of.
std::size_t AddFinding(const ConditionReport& condition, Impact impact,
                       const report::NodeReport& node, std::vector<NodeFinding>& findings) {
  std::string message = condition.message;
  if (condition.until)
    message += " (until " + report::UtcText(report::TimeOf(condition.until)) + ")";
  NodeFinding finding{.impact = impact,
                      .reason = condition.reason,
                      .remedy = condition.remedy,
                      .harms_pods = impact == Impact::kBroken && condition.is_fault(),
                      .is_of_node = IsOfNode(condition),
                      .messages = {message},
                      .next_step = report::NextStepOf(node, condition)};
  auto same = std::ranges::find_if(findings, [&finding](const NodeFinding& each) {
    return each.impact == finding.impact && each.reason == finding.reason &&
           each.next_step == finding.next_step &&
           (each.waits() || each.messages == finding.messages);
  });
  if (same == findings.end()) same = findings.insert(same, std::move(finding));
  if (std::ranges::count(same->messages, message) == 0) same->messages.push_back(message);
  if (condition.index) same->gpus.insert(*condition.index);
  if (!condition.target.resource.empty()) same->resources.insert(condition.target.resource);
  return static_cast<std::size_t>(same - findings.begin());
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
  struct Blocks {
    std::size_t first = 0;  // of the conditions
    Impact worst = Impact::kNote;
  };
  std::map<std::string, Impact> mildest;      // by reason
  std::map<std::string_view, Blocks> blocks;  // by GPU; empty: all GPUs
  const Target devices{.resource = resource.name};
  for (std::size_t i = 0; i < node.conditions.size(); ++i) {
    const ConditionReport& each = node.conditions[i];
    if (!each.blocks || !each.target.Overlaps(devices)) continue;
    const Impact impact = ImpactOf(each, node);
    Impact& of_reason = mildest[each.reason.name()];
    of_reason = std::max(of_reason, impact);
    Blocks& of_gpu = blocks.try_emplace(each.target.gpu, Blocks{.first = i}).first->second;
    of_gpu.worst = std::min(of_gpu.worst, impact);
  }
  std::map<std::string, int> left = resource.unhealthy;
  std::map<Impact, std::int64_t> counts;
  for (const report::GpuReport& gpu : node.gpus) {
    if (!gpu.offered.contains(resource.name)) continue;
    Blocks all{.first = node.conditions.size()};
    for (const std::string_view target : {std::string_view(), std::string_view(gpu.uuid)}) {
      const auto some = blocks.find(target);
      if (some == blocks.end()) continue;
      all = {std::min(all.first, some->second.first), std::min(all.worst, some->second.worst)};
    }
    if (all.first == node.conditions.size()) continue;
    const std::string first = node.conditions[all.first].reason.name();
    if (first.empty() || all.worst == mildest[first]) continue;
    const int moved = std::min(left[first], gpu.offered.at(resource.name));
    left[first] -= moved;
    counts[all.worst] += moved;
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
  std::optional<PodOnGpus> holder;
  if (pod != nullptr) holder.emplace(node, *pod, RequestOf(*pod));
  std::set<std::pair<std::size_t, std::string>> awaited_by_finding;
  if (!node.driver.released_since.empty()) view.findings.push_back(ReleasedDriverFinding(node));
  for (const ConditionReport& condition : node.conditions) {
    const std::optional<Impact> impact =
        holder ? holder->ImpactOn(condition) : ImpactOf(condition, node);
    if (!impact) continue;
    const std::size_t finding = AddFinding(condition, *impact, node, view.findings);
    if (*impact == Impact::kNote) continue;
    for (const std::string& awaited : report::AwaitedPods(node, condition)) {
      const std::string& name = holder && holder->Is(awaited) ? holder->name() : awaited;
      if (awaited_by_finding.emplace(finding, name).second)
        view.findings[finding].awaited_pods.push_back(name);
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

Impact WorstImpactOn(const report::NodeReport& node, const doc::Value& pod, DeviceCounts request) {
  const PodOnGpus holder(node, pod, std::move(request));
  Impact worst = Impact::kNote;
  for (const ConditionReport& condition : node.conditions) {
    const Impact impact = holder.ImpactOn(condition).value_or(Impact::kNote);
    const bool concerns_pod = impact != Impact::kWarning || !IsOfNode(condition) ||
                              condition.reason == Reason::kDriverUnavailable ||
                              condition.reason == Reason::kMemoryLimitNotEnforced;
    if (concerns_pod) worst = std::min(worst, impact);
  }
  return worst;
}

}  // namespace ndp::kubectl
