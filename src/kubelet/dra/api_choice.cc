#include "dra/api_choice.h"

#include <fmt/format.h>

#include <string>
#include <utility>

#include "base/one_line.h"
#include "base/text.h"
#include "cdi/delivery.h"
#include "config/deployment.h"
#include "config/enum_names.h"
#include "dra/devices.h"
#include "report/dra_rules.h"

namespace ndp::dra {
namespace {

using config::Api;

constexpr std::string_view kKeeps = "the node keeps the device plugin instead of DRA: ";
constexpr char kSeeAgent[] = "see the agent's log; it needs --dra and the API server";

Condition Lacks(const std::string& what, std::string next_step,
                Reason::Id reason = Reason::kDraUnavailable) {
  return {
      .reason = reason, .message = std::string(kKeeps) + what, .next_step = std::move(next_step)};
}

// What can be known without the agent.
std::vector<Condition> FindLacksOfNode(const config::Settings& settings, const ApiFacts& facts) {
  using inventory::Platform;
  std::vector<Condition> lacks;
  if (settings.cluster.agent_dir.empty()) {
    lacks.push_back(Lacks("DRA needs `ndp-kube agent`", "install the chart with dra.enabled"));
  }
  if (facts.platform == Platform::kTegra || facts.platform == Platform::kWsl) {
    lacks.push_back(
        Lacks(fmt::format("DRA does not work on platform {}", PlatformName(facts.platform)),
              "switch this node to the device plugin API"));
  }
  if (!facts.has_registry) {
    lacks.push_back(Lacks("the kubelet's directory plugins_registry is missing",
                          "mount it beside device-plugins; the chart does so with dra.enabled"));
  }
  return lacks;
}

std::vector<Condition> FindLacksOfCluster(const config::Settings& settings,
                                          const report::DraCluster& cluster,
                                          const ApiFacts& facts) {
  std::vector<Condition> lacks;
  if (!cluster.usable) {
    lacks.push_back(Lacks(OneLine(cluster.problem),
                          "use Kubernetes 1.34 or later, and install the chart with dra.enabled"));
    if (cluster.kubelet_version.empty()) return lacks;  // the agent has not read the rest
  }
  if (!report::KubeletServesClaims(cluster.kubelet_version)) {
    lacks.push_back(Lacks(fmt::format("the kubelet is {}, and DRA needs 1.34.2 or later",
                                      OneLine(cluster.kubelet_version)),
                          "upgrade the kubelet"));
  }
  const std::string runtime = OneLine(cluster.container_runtime_version);
  const cdi::Fact has_cdi = cdi::CanServeClaims(settings, facts.runtime, runtime);
  // A runtime without CDI would start the pods without their GPUs. But at a boot, a node that
  // uses DRA must not leave it only because its runtime has not started yet.
  if (has_cdi == cdi::Fact::kNo || (has_cdi == cdi::Fact::kUnseen && !facts.is_open)) {
    lacks.push_back(
        Lacks(has_cdi == cdi::Fact::kNo ? runtime + " has no CDI, or it is off"
                                        : fmt::format("cannot tell whether {} uses CDI", runtime),
              fmt::format("use containerd 2, containerd 1.7 with `enable_cdi = true`, or CRI-O{}",
                          settings.plugin.uses_cdi()
                              ? ""
                              : "; if the runtime does use CDI, " +
                                    config::HowToUseCdi(settings.plugin.deployment)),
              Reason::kNoCdiInRuntime));
  }
  return lacks;
}

std::vector<std::string> FindLimits(const config::Settings& settings,
                                    const report::DraCluster& cluster) {
  std::vector<std::string> limits;
  if (!ServesPlainPods(cluster)) {
    limits.emplace_back(
        "pods that request nvidia.com/gpu need kubelet 1.36, so only claims get GPUs");
  }
  if (settings.health.pre_start_check) {
    limits.emplace_back("health.preStartCheck checks new pods, but not containers that restart");
  }
  using enum config::DeviceListStrategy;
  if (settings.plugin.uses(kVolumeMounts) || settings.plugin.uses(kCdiAnnotations)) {
    limits.emplace_back("containers get CDI devices, whatever deviceListStrategy says");
  }
  if (settings.plugin.device_id_strategy == config::DeviceIdStrategy::kIndex) {
    limits.emplace_back("deviceIDStrategy index has no effect");
  }
  if (settings.cdi.features.contains(config::CdiFeature::kEnableCoherentAnnotations)) {
    limits.emplace_back("the CDI files of claims have no annotations for coherent memory");
  }
  if (settings.plugin.kubelet_socket.empty()) {
    limits.emplace_back("the driver registers although --kubelet-socket is empty");
  }
  for (const auto* rules : {&settings.names.gpus, &settings.names.mig}) {
    for (const config::NameRule& rule : *rules) {
      if (rule.resource.size() <= kMaxAttributeSize) continue;
      limits.push_back(fmt::format("pods cannot request {}, which has more than {} characters",
                                   rule.resource, kMaxAttributeSize));
    }
  }
  if (settings.dra.evict && cluster.drops_taints) {
    limits.emplace_back("the API server drops taints, so --dra-evict has no effect");
  }
  return limits;
}

// An API server that is away is not a reason to leave DRA.
ApiChoice AwaitAgent() {
  return {.conditions = {{.reason = Reason::kSlicesNotPublished,
                          .message = "the agent does not answer",
                          .next_step = kSeeAgent}}};
}

ApiChoice ChooseForDra(const config::Settings& settings, const ApiFacts& facts) {
  if (const auto lacks = FindLacksOfNode(settings, facts); !lacks.empty()) {
    return {Api::kDevicePlugin, {lacks.front()}};
  }
  if (!facts.cluster) {
    if (facts.awaits_agent) return {};
    if (facts.is_open) return AwaitAgent();
    return {Api::kDevicePlugin, {Lacks("the agent does not answer", kSeeAgent)}};
  }
  if (const auto lacks = FindLacksOfCluster(settings, *facts.cluster, facts); !lacks.empty()) {
    return {Api::kDevicePlugin, {lacks.front()}};
  }
  ApiChoice choice{.api = Api::kDra};
  if (const auto limits = FindLimits(settings, *facts.cluster); !limits.empty()) {
    choice.conditions.push_back(
        {.reason = Reason::kDraLimited,
         .message = Join(limits, "; "),
         .next_step = "if that matters, switch this node to the device plugin API"});
  }
  return choice;
}

}  // namespace

Api AskedApi(const config::Settings& settings, const std::optional<report::DraCluster>& cluster) {
  if (cluster && cluster->api == report::kLeavingDra) return Api::kDevicePlugin;
  return cluster ? config::FromName<Api>(cluster->api).value_or(settings.dra.api)
                 : settings.dra.api;
}

ApiChoice ChooseApi(const config::Settings& settings, const ApiFacts& facts) {
  ApiChoice choice{.api = Api::kDevicePlugin};
  if (AskedApi(settings, facts.cluster) == Api::kDra) {
    choice = ChooseForDra(settings, facts);
  } else if ((facts.is_open || facts.beside_dra) && !facts.cluster) {  // it may have the label
    if (facts.awaits_agent) {
      choice.api.reset();
    } else if (facts.is_open && facts.has_registry && !settings.cluster.agent_dir.empty()) {
      choice = AwaitAgent();
    }
  }
  if (facts.cluster && !facts.cluster->api.empty() && facts.cluster->api != report::kLeavingDra &&
      !config::FromName<Api>(facts.cluster->api)) {
    choice.conditions.push_back(
        {.reason = Reason::kConfigWarning,
         .message = fmt::format("the label {} is \"{}\"; expected device-plugin or dra",
                                report::kApiLabel, OneLine(facts.cluster->api)),
         .next_step = "correct the label; until then the setting `api` applies"});
  }
  return choice;
}

report::ApiChange DescribeDra(const config::Settings& settings, const ApiFacts& facts) {
  report::ApiChange change;
  std::vector<Condition> lacks = FindLacksOfNode(settings, facts);
  if (facts.cluster) {
    change.label = facts.cluster->api;
    change.limits = FindLimits(settings, *facts.cluster);
    for (Condition& lack : FindLacksOfCluster(settings, *facts.cluster, facts)) {
      lacks.push_back(std::move(lack));
    }
  } else if (lacks.empty()) {
    lacks.push_back(Lacks("the agent does not answer", kSeeAgent));
  }
  for (const Condition& lack : lacks) {
    change.obstacles.push_back(
        fmt::format("{}. Next step: {}", lack.message.substr(kKeeps.size()), lack.next_step));
  }
  return change;
}

bool ServesPlainPods(const report::DraCluster& cluster) {
  return report::ServesPlainPods(cluster.kubelet_version);
}

}  // namespace ndp::dra
