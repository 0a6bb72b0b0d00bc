#include "apis/api_gate.h"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "base/log.h"
#include "base/one_line.h"
#include "config/enum_names.h"
#include "instances/kubelet_roots.h"
#include "instances/socket_name.h"
#include "os/host_fs.h"
#include "resources/pod_devices.h"

namespace ndp::apis {
namespace {

using config::Api;
using dra::kOthersPoll;
using dra::kPodsInFlight;

// For its first word after a start.
constexpr Duration kAgentPatience = std::chrono::seconds(30);

Condition Changing(std::string_view to, const std::string& obstacle) {
  return {.reason = Reason::kApiChanging,
          .message = fmt::format("the change to {} waits {}", to, obstacle),
          .next_step = "none, unless another GPU plugin is to remain on this node",
          .blocks = true,
          .cause = Cause::kTransition,
          .remedy = Remedy::kWait};
}

}  // namespace

bool HasRegistry(const config::Settings& settings) {
  std::error_code ignored;
  return std::filesystem::is_directory(instances::RegistryOf(settings.plugin.socket_dir), ignored);
}

ApiGate::ApiGate(os::PartContext context, const config::Settings& settings,
                 const instances::Instances& instances, const cdi::ContainerRuntime& runtime,
                 holders::ClaimStore& store, Withheld withheld)
    : context_(std::move(context)),
      settings_(settings),
      instances_(instances),
      runtime_(runtime),
      store_(store),
      withheld_(std::move(withheld)) {}

draplugin::Duties ApiGate::Update(const std::optional<report::DraCluster>& cluster,
                                  inventory::Platform platform, const std::string& socket) {
  wake_at_.reset();
  const bool has_registry = HasRegistry(settings_);
  dra::ApiChoice choice = Choose(cluster, platform, has_registry, socket);
  draplugin::Duties duties{.chosen = choice.api, .conditions = std::move(choice.conditions)};
  const std::string obstacle = Follow(choice.api);
  const bool open = store_.state().open;
  if (!obstacle.empty()) {
    duties.conditions.push_back(Changing(open ? "the device plugin" : "DRA", obstacle));
  }
  duties.lists_devices = choice.api == Api::kDevicePlugin && !open;
  duties.listens = choice.api == Api::kDra || open || !store_.state().claims.empty();
  duties.publishes = choice.api == Api::kDra && open;
  if (open) {
    duties.takes_claims = {};
  } else if (!obstacle.empty()) {
    duties.takes_claims = Error(Code::kUnavailable, duties.conditions.back().message);
  }

  if (has_registry || duties.listens || dra::AskedApi(settings_, cluster) == Api::kDra) {
    Watch();
    if (const std::string rival = FindRival(socket); !rival.empty()) {
      duties.conditions.push_back({.reason = Reason::kOtherPlugin,
                                   .message = rival,
                                   .next_step = "remove that plugin, or remove ndp from this node",
                                   .blocks = true});
      duties.takes_claims = Error(Code::kUnavailable, rival);
      // The kubelet would call either of two DRA drivers, and each would delete the other's slices.
      if (foreign_driver_) duties.listens = duties.publishes = false;
      duties.beside_driver = foreign_driver_;
    }
  }
  timer_.Cancel();
  if (wake_at_) timer_ = context_.loop.After(*wake_at_ - context_.clock.Now(), context_.changed);
  return duties;
}

dra::ApiChoice ApiGate::Choose(const std::optional<report::DraCluster>& cluster,
                               inventory::Platform platform, bool has_registry,
                               const std::string& socket) {
  facts_ = {.cluster = cluster,
            .is_open = store_.state().open,
            .has_registry = has_registry,
            .platform = platform,
            .runtime = runtime_};
  const bool asked = dra::AskedApi(settings_, cluster) == Api::kDra;
  if (!cluster && !settings_.cluster.agent_dir.empty()) {
    facts_.beside_dra = instances_.OtherDraPlugins(socket).ndp;
    if (asked || facts_.is_open || facts_.beside_dra) {
      facts_.awaits_agent = !Reached(started_ + kAgentPatience);
    }
  }
  dra::ApiChoice choice = dra::ChooseApi(settings_, facts_);
  chosen_ = choice.api;
  return choice;
}

Api ApiGate::ApiWith(const config::Settings& settings,
                     const std::optional<report::DraCluster>& cluster,
                     inventory::Platform platform) const {
  const dra::ApiFacts facts{.cluster = cluster,
                            .awaits_agent = !settings.cluster.agent_dir.empty() &&
                                            context_.clock.Now() < started_ + kAgentPatience,
                            .is_open = store_.state().open,
                            .has_registry = HasRegistry(settings),
                            .platform = platform,
                            .runtime = runtime_};
  // Only a node that has DRA or asks for it waits for the agent.
  return dra::ChooseApi(settings, facts).api.value_or(Api::kDra);
}

report::ApiChange ApiGate::Describe() const {
  dra::ApiFacts facts = facts_;
  facts.has_registry = HasRegistry(settings_);
  report::ApiChange change = dra::DescribeDra(settings_, facts);
  if (chosen_) change.chosen = config::Name(*chosen_);
  change.takes_claims = store_.state().open;
  return change;
}

void ApiGate::Watch() {
  // A service that starts before the kubelet may find its root only later.
  const std::filesystem::path registry = instances::RegistryOf(settings_.plugin.socket_dir);
  if (registry == watched_registry_) return;
  watched_registry_ = registry;
  registry_watch_ =
      context_.directories.Watch(registry, [this](os::DirectoryChange, std::string_view name) {
        if (!name.starts_with('.')) context_.changed();
      });
  plugins_watch_ = context_.directories.Watch(
      settings_.plugin.socket_dir, [this](os::DirectoryChange, std::string_view name) {
        if (store_.state().open && instances::IsGpuPluginSocket(name)) context_.changed();
      });
}

std::string ApiGate::Follow(std::optional<Api> chosen) {
  const auto kubelet_knows_gpus = [this] {
    const auto checkpoint = resources::ReadCheckpoint(settings_.plugin.socket_dir);
    return checkpoint.value_or("").contains("nvidia.com/");
  };
  const dra::GateStep step =
      steps_.Next({.now = context_.clock.Now(),
                   .chosen = chosen,
                   .open = store_.state().open,
                   .kubelet_knows_gpus = kubelet_knows_gpus,
                   .others_run = [this] { return instances_.AnotherGpuPluginRuns(); },
                   .withheld = withheld_});
  if (step.wake_at) wake_at_ = std::min(wake_at_.value_or(*step.wake_at), *step.wake_at);
  if (store_.state().open && facts_.cluster && facts_.cluster->api == report::kLeavingDra) {
    return "until `kubectl ndp move` has seen that all allocated claims are prepared";
  }
  return step.open == store_.state().open ? std::string(step.waits) : SetOpen(step.open);
}

std::string ApiGate::SetOpen(bool open) {
  const Status changed = store_.Change([open](dra::State& state) {
    state.open = open;
    return Status();
  });
  if (!changed.ok()) return "until it can be stored: " + changed.error().message();
  log::Info("the node has changed its API", {{"api", open ? "dra" : "device-plugin"}});
  return "";
}

std::string ApiGate::FindRival(const std::string& socket) {
  const MonoTime now = context_.clock.Now();
  const instances::DraPlugins others = instances_.OtherDraPlugins(socket);
  std::error_code ignored;
  // The kubelet would go on trying them.
  for (const std::filesystem::path& dead : others.dead) std::filesystem::remove(dead, ignored);
  // An instance that obeys the gate has a socket for DRA for as long as its other sockets. It may
  // start or end while a snapshot looks at both, so a second snapshot must agree.
  const auto ignores_gate = [&socket](const instances::Instances& node) {
    return !node.OtherDraPlugins(socket).ndp && node.AnotherServes();
  };
  std::string found;
  if (!others.other_driver.empty()) {
    found = fmt::format("another DRA driver serves {} here ({})", report::kDraDriver,
                        OneLine(others.other_driver));
  } else if (store_.state().open && ignores_gate(instances_) &&
             ignores_gate(instances::Instances(settings_.plugin.socket_dir))) {
    found = "a device plugin that does not know claims advertises the GPUs of this node";
  }
  if (!found.empty()) {
    rival_ = found;
    foreign_driver_ = !others.other_driver.empty();
    rival_until_ = now + kOthersPoll + kPodsInFlight;  // it may only be restarting
    Reached(now + kOthersPoll);
  }
  return Reached(rival_until_) ? "" : rival_;
}

bool ApiGate::Reached(MonoTime time) {
  if (time <= context_.clock.Now()) return true;
  wake_at_ = std::min(wake_at_.value_or(time), time);
  return false;
}

}  // namespace ndp::apis
