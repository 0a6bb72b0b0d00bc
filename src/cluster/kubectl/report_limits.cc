#include "kubectl/report_limits.h"

#include <fmt/format.h>

#include <algorithm>
#include <cstddef>
#include <map>
#include <string>
#include <string_view>

namespace ndp::kubectl {
namespace {

struct ListLimit {
  std::string_view key;
  std::size_t most;
  std::string_view items;
};
// docs/dev/internals.md lists these limits.
constexpr ListLimit kListLimits[] = {{"gpus", 64, "GPUs"},
                                     {"migDevices", 64, "MIG devices on a GPU"},
                                     {"resources", 128, "resources"},
                                     {"conditions", 2000, "conditions"}};
constexpr ListLimit kOtherListLimit = {"", 2000, "items in a list"};
constexpr std::size_t kMostPodsOfConditions = 200'000;
constexpr std::size_t kLongestPodName = 63 + 1 + 253;  // with its namespace

Error PastLimit(std::size_t most, std::string_view items) {
  return {Code::kInvalidArgument, fmt::format("its report has more than {} {}", most, items)};
}

Status CheckListLimits(const doc::Value& value, std::string_view key) {
  ListLimit limit = kOtherListLimit;
  for (const ListLimit& each : kListLimits) {
    if (value.is_list() && each.key == key) limit = each;
  }
  if (value.items().size() > limit.most) return PastLimit(limit.most, limit.items);
  for (const doc::Value& item : value.items()) {
    if (key == "pods" && item.Text().size() > kLongestPodName)
      return PastLimit(kLongestPodName, "characters in the name of a pod");
    NDP_TRY(CheckListLimits(item, ""));
  }
  for (const doc::Value::Entry& entry : value.entries()) {
    // These have the user's configuration, and no view goes through them.
    if (entry.key != "settings") NDP_TRY(CheckListLimits(entry.value, entry.key));
  }
  return {};
}

}  // namespace

Status CheckReportLimits(const doc::Value& json) {
  NDP_TRY(CheckListLimits(json, ""));
  // A view can copy the pods of a GPU for each of its conditions.
  std::map<std::string, std::size_t> pods;  // by GPU
  for (const doc::Value& gpu : json.At("gpus").items()) {
    std::size_t on_mig = 0;
    for (const doc::Value& mig : gpu.At("migDevices").items())
      on_mig += mig.At("pods").items().size();
    pods[gpu.TextAt("uuid")] += std::max(on_mig, gpu.At("pods").items().size());
  }
  std::size_t sum = 0;
  for (const doc::Value& condition : json.At("conditions").items())
    sum += pods[condition.TextAt("gpu")];
  if (sum <= kMostPodsOfConditions) return {};
  return PastLimit(kMostPodsOfConditions, "pairs of a condition and a pod on its GPU");
}

}  // namespace ndp::kubectl
