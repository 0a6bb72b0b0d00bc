#include "kubectl/quotas.h"

#include <fmt/format.h>

#include <algorithm>
#include <string_view>

#include "base/text.h"
#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"

namespace ndp::kubectl {
namespace {

using QuotaLimits = std::map<std::string, std::string>;  // spec.hard

// Kubernetes counts no claim against a quota with scopes. So `scoped` closes no gap.
struct NamespaceLimits {
  QuotaLimits unscoped, scoped;
};

constexpr std::string_view kRequestsPrefix = "requests.";

std::string QuotaKeyOfClass(std::string_view name) {
  return fmt::format("{}.deviceclass.resource.k8s.io/devices", name);
}

// A claim counts under its class, and under the resource name that its class serves.
std::vector<std::string> MissingQuotaLines(const NamespaceLimits& of_namespace,
                                           const GpuClasses& classes) {
  const auto& [unscoped, scoped] = of_namespace;
  QuotaLimits limits = unscoped;
  limits.insert(scoped.begin(), scoped.end());
  const auto gpu_class = classes.find(std::string(kGpuClass));
  // If it does not serve nvidia.com/gpu, that name may stand for MIG devices too.
  const bool has_one_class = gpu_class != classes.end() && !gpu_class->second.empty();
  bool limits_gpus = false, limits_mig = false;
  for (const auto& [key, amount] : limits) {
    if (!key.starts_with("requests.nvidia.com/")) continue;
    const std::string resource = key.substr(kRequestsPrefix.size());
    const auto is_served = [&resource](const auto& each) { return each.second == resource; };
    if (KindOf(resource) != ResourceKind::kGpu && std::ranges::none_of(classes, is_served))
      continue;
    (resource.contains("/mig-") ? limits_mig : limits_gpus) = true;
  }
  limits_mig = limits_mig || (limits_gpus && !has_one_class);
  const auto of_gpus = limits.find(QuotaKeyOfClass(kGpuClass));
  const auto of_mig = limits.find(QuotaKeyOfClass(kMigClass));

  std::vector<std::string> lines;
  for (const auto& [name, resource] : classes) {
    const std::string by_name = fmt::format("{}{}", kRequestsPrefix, resource);
    if (unscoped.contains(QuotaKeyOfClass(name)) || unscoped.contains(by_name)) continue;
    const auto in_scope = scoped.find(scoped.contains(by_name) ? by_name : QuotaKeyOfClass(name));
    const bool is_mig = name == kMigClass || resource.contains("/mig-");
    const auto by_class = is_mig ? of_mig : of_gpus;
    if (in_scope != scoped.end()) {
      lines.push_back(fmt::format("{}: \"{}\"", in_scope->first, in_scope->second));
    } else if (!resource.empty()) {
      // A quota by names has never limited other names, so only one by class has this gap.
      if (by_class != limits.end())
        lines.push_back(fmt::format("{}: \"{}\"", by_name, by_class->second));
    } else if (by_class != limits.end() || (is_mig ? limits_mig : limits_gpus)) {
      lines.push_back(QuotaKeyOfClass(name) + ": \"0\"");
    }
  }
  return lines;
}

void AddLimits(const doc::Value& spec, NamespaceLimits& limits) {
  const bool has_scopes = !spec.At("scopes").items().empty() ||
                          !spec.At("scopeSelector").At("matchExpressions").items().empty();
  for (const doc::Value::Entry& entry : spec.At("hard").entries()) {
    std::string& amount = (has_scopes ? limits.scoped : limits.unscoped)[entry.key];
    // Different scopes usually have different pods, so their amounts add up.
    const auto before = ParseUnsigned(amount), more = ParseUnsigned(entry.value.Text());
    amount = before && more
                 ? std::to_string(has_scopes ? *before + *more : std::min(*before, *more))
                 : entry.value.Text();
  }
}

}  // namespace

Result<std::vector<doc::Value>> ReadQuotas(Cluster& cluster) {
  std::vector<doc::Value> quotas;
  const kube::ApiResponse answer =
      cluster.ForEach("resource quotas", "/api/v1/resourcequotas?limit=500",
                      "{metadata: {name, namespace}, spec: {hard, scopes, scopeSelector}}",
                      [&quotas](const doc::Value& each) { quotas.push_back(each); });
  if (answer.ok()) return quotas;
  return Error(Code::kUnavailable,
               "cannot read the ResourceQuotas, so check them by docs/dra.md: " + answer.error);
}

std::vector<std::string> QuotaGaps(const std::vector<doc::Value>& quotas,
                                   const GpuClasses& classes) {
  std::map<std::string, NamespaceLimits> limits;
  for (const doc::Value& quota : quotas)
    AddLimits(quota.At("spec"), limits[quota.At("metadata").TextAt("namespace")]);
  std::map<std::string, std::vector<std::string>> namespaces;  // by what they lack
  for (const auto& [name, each] : limits) {
    const std::vector<std::string> lines = MissingQuotaLines(each, classes);
    if (lines.empty()) continue;
    const std::string_view where =
        each.scoped.empty()
            ? "Add to spec.hard of their"
            : "A quota with scopes counts no claim, and one without counts all pods. "
              "Check the numbers, and put this into spec.hard of a new, unscoped";
    namespaces[fmt::format("{} ResourceQuota: {{{}}}", where, Join(lines, ", "))].push_back(name);
  }
  std::vector<std::string> gaps;
  gaps.reserve(namespaces.size());
  for (const auto& [remedy, names] : namespaces) {
    gaps.push_back(
        fmt::format("Some DeviceClasses bypass the GPU quota of these namespaces: {}. {}",
                    Join(names, ", "), remedy));
  }
  return gaps;
}

}  // namespace ndp::kubectl
