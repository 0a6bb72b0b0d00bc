#include "kubectl/observe/compare.h"

#include <algorithm>
#include <set>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

namespace ndp::kubectl {
namespace {

// `with_partly_observed`: whether findings on such GPUs count.
ObserverComparison CountObservedGpus(const report::NodeReport& observed,
                                     bool with_partly_observed) {
  std::set<std::string> gpus;
  for (const report::GpuReport& gpu : observed.gpus) {
    if (gpu.excluded.empty()) gpus.insert(gpu.uuid);
  }
  // A GPU that only the PCI bus knows has a condition and nothing else.
  for (const Condition& each : observed.conditions) gpus.insert(each.target.gpu);
  gpus.erase("");
  ObserverComparison counts{.gpus = std::ssize(gpus)};
  for (const std::string& gpu : gpus) {
    bool partly = false, withheld = false, warned = false;
    const Target target{.gpu = gpu};
    for (const Condition& each : observed.conditions) {
      if (!each.target.Overlaps(target)) continue;
      if (each.reason == Reason::kPartlyObserved) {
        partly = true;
      } else if (each.blocks) {
        withheld = true;
      } else if (each.reason != Reason::kDriverUnavailable) {
        warned = true;
      }
    }
    if (partly) ++counts.partly_observed;
    if (partly && !with_partly_observed) continue;
    if (withheld) ++counts.withheld;
    if (warned && !withheld) ++counts.warned;
  }
  return counts;
}

// A plugin that restarts beside such a GPU leaves it out of the capacity.
std::int64_t CountLostGpus(const report::NodeReport& observed) {
  std::set<std::string> lost;
  for (const Condition& each : observed.conditions) {
    if (each.reason == Reason::kGpuLost || each.reason == Reason::kGpuMissing ||
        each.reason == Reason::kGpuUnreadable || each.reason == Reason::Xid(79)) {
      lost.insert(each.target.gpu);
    }
  }
  return std::ssize(lost);
}

// The numbers of replicas per GPU that explain the capacity. Empty if the GPUs may differ in their
// number of devices.
std::vector<std::int64_t> PossibleReplicas(const report::NodeReport& observed,
                                           const ObserverComparison& counts,
                                           const AdvertisedDevices& advertised) {
  const auto uses_mig = [](const auto& gpu) { return gpu.mig == report::MigMode::kEnabled; };
  if (advertised.resources > 1 || std::ranges::any_of(observed.gpus, uses_mig)) return {};
  const std::int64_t capacity = advertised.capacity;
  const auto divides = [capacity](std::int64_t n) { return n > 0 && capacity % n == 0; };
  if (divides(advertised.replicas)) {
    // Otherwise the label is outdated, or the plugin has GPUs that the observer does not see.
    if (capacity / advertised.replicas <= counts.gpus) return {advertised.replicas};
    return {};
  }
  if (capacity <= counts.gpus) return {1};
  std::vector<std::int64_t> replicas;
  for (const std::int64_t listed : {counts.gpus, counts.gpus - CountLostGpus(observed)}) {
    if (divides(listed)) replicas.push_back(capacity / listed);
  }
  const std::int64_t healthy = counts.gpus - counts.withheld;
  if (replicas.empty() && divides(healthy)) replicas.push_back(capacity / healthy);
  return replicas;
}

// Why the counts rule out an agreement; empty if they do not.
std::string_view FindDisagreement(const report::NodeReport& observed,
                                  const ObserverComparison& counts,
                                  const AdvertisedDevices& advertised) {
  constexpr std::string_view kAdvertisesMore = "the plugin advertises GPUs that ndp would withhold";
  constexpr std::string_view kAdvertisesFewer =
      "the plugin withholds GPUs that ndp would advertise, but the observer cannot see XIDs from "
      "before its start. Next step: look for an earlier XID in the plugin's log";
  const std::int64_t most = counts.gpus - counts.withheld, least = most - counts.partly_observed;
  const std::vector<std::int64_t> replicas = PossibleReplicas(observed, counts, advertised);
  if (replicas.empty()) {
    const std::int64_t unhealthy =
        std::max<std::int64_t>(advertised.capacity - advertised.allocatable, 0);
    if (counts.withheld - CountLostGpus(observed) > unhealthy) return kAdvertisesMore;
    return least == counts.gpus && unhealthy > 0 ? kAdvertisesFewer : "";
  }
  const auto has_more = [&](std::int64_t each) { return advertised.allocatable > most * each; };
  const auto has_fewer = [&](std::int64_t each) { return advertised.allocatable < least * each; };
  if (!std::ranges::all_of(replicas,
                           [&](std::int64_t each) { return has_more(each) || has_fewer(each); }))
    return "";
  return has_more(replicas.front()) ? kAdvertisesMore : kAdvertisesFewer;
}

// A Node does not say which devices are unhealthy. So the counts prove an agreement only if both
// programs withhold everything or nothing.
bool ProvesAgreement(const report::NodeReport& observed, const ObserverComparison& counts,
                     const AdvertisedDevices& advertised) {
  if (counts.withheld > 0) {
    const auto is_partial = [](const Condition& each) {
      return each.blocks && each.target.gpu_instance.has_value();
    };
    return counts.withheld == counts.gpus && advertised.allocatable == 0 &&
           std::ranges::none_of(observed.conditions, is_partial);
  }
  std::int64_t devices = counts.gpus;
  for (const report::GpuReport& gpu : observed.gpus) {
    if (gpu.excluded.empty() && !gpu.mig_devices.empty())
      devices += std::ssize(gpu.mig_devices) - 1;
  }
  const bool lists_all = advertised.replicas > 0 && advertised.resources == 1
                             ? advertised.capacity == devices * advertised.replicas
                             : advertised.capacity % devices == 0;
  return lists_all && advertised.allocatable == advertised.capacity;
}

std::pair<Agreement, std::string_view> JudgeAgreement(const report::NodeReport& observed,
                                                      const ObserverComparison& counts,
                                                      const AdvertisedDevices& advertised) {
  if (counts.gpus == 0) return {Agreement::kUnknown, "the observer sees no GPU"};
  const Condition* no_driver = observed.FindCondition(Reason::kDriverUnavailable);
  if (no_driver != nullptr && counts.withheld == 0) {
    return {Agreement::kUnknown, "the observer cannot use the driver"};
  }
  if (advertised.capacity == 0) {
    return {Agreement::kUnknown, "no device plugin advertises GPUs on this node"};
  }
  const std::string_view disagreement = FindDisagreement(observed, counts, advertised);
  if (!disagreement.empty()) return {Agreement::kDisagree, disagreement};
  if (counts.warned > 0) return {Agreement::kDisagree, "ndp would warn of some GPUs"};
  if (counts.partly_observed > 0) return {Agreement::kPartlyObserved, ""};
  if (ProvesAgreement(observed, counts, advertised)) return {Agreement::kAgree, ""};
  return {Agreement::kUnknown,
          counts.withheld > 0
              ? "the counts do not show whether the plugin withholds the same GPUs as ndp would"
              : "the plugin's capacity cannot be matched to the node's GPUs"};
}

}  // namespace

ObserverComparison CompareWithPlugin(const report::NodeReport& observed,
                                     const AdvertisedDevices& advertised) {
  ObserverComparison result = CountObservedGpus(observed, /*with_partly_observed=*/true);
  std::tie(result.agreement, result.why) = JudgeAgreement(
      observed, CountObservedGpus(observed, /*with_partly_observed=*/false), advertised);
  return result;
}

}  // namespace ndp::kubectl
