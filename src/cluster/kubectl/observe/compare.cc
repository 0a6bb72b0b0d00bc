#include "kubectl/observe/compare.h"

#include <algorithm>
#include <optional>
#include <set>
#include <string>
#include <tuple>
#include <utility>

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
    for (const Condition& each : observed.conditions) {
      if (!each.target.Overlaps({.gpu = gpu})) continue;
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

// Not set if the GPUs may differ in their number of devices.
std::optional<std::int64_t> AllocatableGpus(const report::NodeReport& observed,
                                            const ObserverComparison& counts,
                                            const AdvertisedDevices& advertised) {
  const auto uses_mig = [](const auto& gpu) { return gpu.mig == report::MigMode::kEnabled; };
  if (advertised.resources > 1 || std::ranges::any_of(observed.gpus, uses_mig)) return std::nullopt;
  if (advertised.capacity < counts.gpus) return advertised.allocatable;
  // A plugin that restarts beside a lost GPU leaves it out of the capacity.
  for (const std::int64_t listed : {counts.gpus, counts.gpus - counts.withheld}) {
    if (listed > 0 && advertised.capacity % listed == 0) {
      return advertised.allocatable / (advertised.capacity / listed);
    }
  }
  return std::nullopt;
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
  const std::int64_t unhealthy =
      std::max<std::int64_t>(advertised.capacity - advertised.allocatable, 0);
  const bool plugin_withholds = unhealthy > 0;
  const std::int64_t most = counts.gpus - counts.withheld, least = most - counts.partly_observed;
  const auto allocatable = AllocatableGpus(observed, counts, advertised);
  if (allocatable ? *allocatable > most : counts.withheld > unhealthy) {
    return {Agreement::kDisagree, "the plugin advertises GPUs that ndp would withhold"};
  }
  if (allocatable ? *allocatable < least : least == counts.gpus && plugin_withholds) {
    return {Agreement::kDisagree, "the plugin withholds GPUs that ndp would advertise"};
  }
  if (counts.warned > 0) return {Agreement::kDisagree, "ndp would warn of some GPUs"};
  if (counts.partly_observed > 0) return {Agreement::kPartlyObserved, ""};
  if (!allocatable && plugin_withholds) {
    return {Agreement::kUnknown, "both withhold devices, but the counts cannot be matched to GPUs"};
  }
  return {Agreement::kAgree, ""};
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
