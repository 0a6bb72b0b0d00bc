#include "report/dra_rules.h"

#include <fmt/format.h>

#include <algorithm>
#include <initializer_list>
#include <utility>

#include "base/one_line.h"
#include "base/quantity.h"
#include "base/text.h"

namespace ndp::report {
namespace {

constexpr std::string_view kReplicaMark = "-share-";
constexpr std::string_view kConfigVersion = "resource.nvidia.com/v1beta1";
constexpr std::string_view kGpuConfig = "GpuConfig";
constexpr std::string_view kMigConfig = "MigDeviceConfig";
// So that sums cannot overflow.
constexpr std::uint64_t kTooMuchMemory = std::uint64_t{1} << 50;

Error Invalid(std::string why) { return {Code::kInvalidArgument, std::move(why)}; }
std::string Quoted(std::string_view text) { return fmt::format("\"{}\"", OneLine(text)); }

bool IsKnownKind(std::string_view kind) { return kind == kGpuConfig || kind == kMigConfig; }

Status CheckKeys(const doc::Value& map, std::string_view where,
                 std::initializer_list<std::string_view> known) {
  if (!map.is_map() && !map.is_null()) return Invalid(fmt::format("{} is not a map", where));
  for (const doc::Value::Entry& entry : map.entries()) {
    if (std::ranges::count(known, entry.key) > 0) continue;
    return Invalid(fmt::format("{}: the field {} is not supported", where, Quoted(entry.key)));
  }
  return {};
}

Status CheckKind(const doc::Value& parameters) {
  const std::string kind = parameters.TextAt("kind");
  const std::string version = parameters.TextAt("apiVersion");
  if (version != kConfigVersion || !IsKnownKind(kind)) {
    return Invalid(
        fmt::format("the configuration {} of {} is not supported; expected {} or {} of {}",
                    Quoted(kind), Quoted(version), kGpuConfig, kMigConfig, kConfigVersion));
  }
  return CheckKeys(parameters, kind, {"apiVersion", "kind", "sharing"});
}

struct RefusedSharing {
  std::string feature, why;
};

// The processes of one claim take turns on its GPU anyway, so that much needs no change of the GPU.
std::optional<RefusedSharing> RefuseSharing(const doc::Value& sharing) {
  if (sharing.is_null()) return std::nullopt;
  if (const std::string strategy = sharing.TextAt("strategy"); strategy != "TimeSlicing") {
    return RefusedSharing{
        strategy,
        fmt::format(": the strategy {} is not supported; expected TimeSlicing{}", Quoted(strategy),
                    strategy == "MPS"
                        ? ". For MPS, set sharing.mps in the node's configuration instead"
                        : "")};
  }
  const doc::Value& interval = sharing.At("timeSlicingConfig").At("interval");
  // NVIDIA's guide has Long. The pod works without it, so the plugin only warns.
  constexpr std::string_view kIntervals[] = {"Default", "Short", "Medium", "Long"};
  if (interval.is_null() || std::ranges::count(kIntervals, interval.Text()) > 0)
    return std::nullopt;
  return RefusedSharing{
      "time slice " + interval.Text(),
      fmt::format(
          ".timeSlicingConfig: {} is not an interval; expected Default, Short, Medium or Long",
          Quoted(interval.Text()))};
}

Status CheckSharing(const doc::Value& parameters) {
  const doc::Value& sharing = parameters.At("sharing");
  const std::string where = parameters.TextAt("kind") + ".sharing";
  if (const auto refused = RefuseSharing(sharing)) return Invalid(where + refused->why);
  NDP_TRY(CheckKeys(sharing, where, {"strategy", "timeSlicingConfig"}));
  return CheckKeys(sharing.At("timeSlicingConfig"), where + ".timeSlicingConfig", {"interval"});
}

Error InvalidShare(const DraResult& result, const std::string& why) {
  return Invalid(fmt::format("its share of {} {}", result.device, why));
}

}  // namespace

// Earlier kubelets need two sockets.
bool KubeletServesClaims(std::string_view version) {
  for (const std::string_view early : {"v1.34.0", "v1.34.1"}) {
    if (version.substr(0, version.find_first_of("-+")) == early) return false;
  }
  return IsKubernetesAtLeast(version, 34);
}

bool ServesPlainPods(std::string_view version) { return IsKubernetesAtLeast(version, 36); }

bool IsUid(std::string_view text) {
  return text.size() <= 63 && !text.contains('.') && IsDns1123Subdomain(ToLower(text));
}

std::string ReplicaName(std::string_view device, int replica) {
  return fmt::format("{}{}{}", device, kReplicaMark, replica);
}

std::optional<std::uint64_t> ReplicaOf(std::string_view name) {
  const std::size_t at = name.find(kReplicaMark);
  if (at == std::string_view::npos) return std::nullopt;
  const std::string_view number = name.substr(at + kReplicaMark.size());
  // One replica must not have two names.
  if (number.size() > 1 && number.starts_with('0')) return std::nullopt;
  return ParseUnsigned(number);
}

std::string_view WithoutReplica(std::string_view name) {
  return ReplicaOf(name) ? name.substr(0, name.find(kReplicaMark)) : name;
}

std::vector<DraResult> ReadResults(const doc::Value& list) {
  std::vector<DraResult> results;
  for (const doc::Value& item : list.items()) {
    if (item.TextAt("driver") != kDraDriver) continue;
    DraResult result{.request = item.TextAt("request"),
                     .pool = item.TextAt("pool"),
                     .device = item.TextAt("device"),
                     .admin_access = item.At("adminAccess").AsBool() == true,
                     .share_id = item.TextAt("shareID")};
    for (const doc::Value::Entry& capacity : item.At("consumedCapacity").entries())
      result.consumed_capacity[capacity.key] = capacity.value.Text();
    for (const doc::Value& each : item.At("tolerations").items()) {
      result.tolerations.push_back({each.TextAt("key"), each.TextAt("operator") == "Exists",
                                    each.TextAt("value"), each.TextAt("effect")});
    }
    results.push_back(std::move(result));
  }
  return results;
}

std::vector<DraConfig> ReadConfigs(const doc::Value& list) {
  std::vector<DraConfig> configs;
  for (const doc::Value& item : list.items()) {
    if (item.At("opaque").TextAt("driver") != kDraDriver) continue;
    DraConfig config{.source = item.TextAt("source"),
                     .parameters = item.At("opaque").At("parameters")};
    for (const doc::Value& name : item.At("requests").items())
      config.requests.push_back(name.Text());
    configs.push_back(std::move(config));
  }
  return configs;
}

std::string MainRequest(const std::string& request) { return request.substr(0, request.find('/')); }

// One of the claim wins over one of the class, and a later one over an earlier one.
Status CheckConfigOf(const DraResult& result, const std::vector<DraConfig>& configs) {
  const std::string_view fitting = result.device.contains("-mig-") ? kMigConfig : kGpuConfig;
  const DraConfig* chosen = nullptr;
  for (const DraConfig& config : configs) {
    const bool named = std::ranges::any_of(config.requests, [&](const std::string& request) {
      return request == result.request || request == MainRequest(result.request);
    });
    if (!named && !config.requests.empty()) continue;
    NDP_TRY(CheckKind(config.parameters));
    if (const std::string kind = config.parameters.TextAt("kind"); kind != fitting) {
      if (named) return Invalid(fmt::format("{} does not fit {}", kind, result.device));
    } else if (chosen == nullptr || config.source == "FromClaim" || chosen->source != "FromClaim") {
      chosen = &config;
    }
  }
  return chosen == nullptr ? Status() : CheckSharing(chosen->parameters);
}

std::string IgnoredInterval(const std::vector<DraConfig>& configs) {
  for (const DraConfig& config : configs) {
    const std::string interval =
        config.parameters.At("sharing").At("timeSlicingConfig").TextAt("interval");
    if (!interval.empty() && interval != "Default") return OneLine(interval);
  }
  return "";
}

std::string RefusedFeature(const DraConfig& config) {
  if (const std::string kind = config.parameters.TextAt("kind"); !IsKnownKind(kind))
    return kind == "VfioDeviceConfig" ? "vfio" : "kind " + Quoted(kind);
  const auto refused = RefuseSharing(config.parameters.At("sharing"));
  if (!refused) return "";
  return refused->feature.empty() ? "no strategy" : refused->feature;
}

Result<std::uint64_t> MemoryOfShare(const DraResult& result) {
  if (result.share_id.empty() && result.consumed_capacity.empty()) return std::uint64_t{0};
  if (!IsUid(result.share_id)) {
    return InvalidShare(result,
                        fmt::format("has the ID {}; expected a UID", Quoted(result.share_id)));
  }
  return ConsumedMemory(result);
}

Result<std::uint64_t> ConsumedMemory(const DraResult& result) {
  if (result.admin_access) return std::uint64_t{0};  // the scheduler does not count it either
  if (result.device.contains("-mig-") || ReplicaOf(result.device)) {
    return InvalidShare(result, "is not supported: only whole GPUs are shared by memory");
  }
  if (result.consumed_capacity.size() != 1 || !result.consumed_capacity.contains("memory")) {
    return InvalidShare(result, "is not supported: expected the capacity memory, and no other");
  }
  const std::string& text = result.consumed_capacity.at("memory");
  const std::uint64_t bytes = ParseQuantity(text).value_or(0);
  if (bytes == 0 || bytes >= kTooMuchMemory) {
    return InvalidShare(result, fmt::format("has the memory {}; expected e.g. 10Gi", Quoted(text)));
  }
  return (bytes + (1U << 20) - 1) >> 20;
}

}  // namespace ndp::report
