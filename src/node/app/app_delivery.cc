// The part of App that knows the node, and whether containers can get their GPUs on it.
#include <chrono>
#include <optional>
#include <utility>

#include "app/app.h"
#include "base/log.h"
#include "config/deployment.h"
#include "ledger/device_conditions.h"
#include "report/answer_rules.h"

namespace ndp::app {
namespace {

// An instance that is killed causes no event.
constexpr Duration kStandbyPoll = std::chrono::seconds(1);
// The kubelet restarts the other instance's container within this time.
constexpr Duration kStandbyGrace = std::chrono::seconds(15);

// Without a required channel, all devices are Unhealthy.
std::optional<Condition> LackOfImexChannel(const config::Settings& settings,
                                           const inventory::MachineState* machine) {
  if (!settings.imex.required || machine == nullptr || machine->gpus.empty()) return std::nullopt;
  for (const int channel : settings.imex.channel_ids) {
    const std::string node = ledger::ImexChannelNode(channel);
    if (machine->device_nodes.contains(node)) continue;
    return Condition{.reason = Reason::kImexChannelMissing,
                     .message = "imex.required is set, and " + node + " is missing",
                     .blocks = true};
  }
  return std::nullopt;
}

}  // namespace

void App::OnRuntimeChanged() {
  facts_.reset();
  if (!node_.runtime().name.empty()) config_.OnRuntimeKnown();
  RequestUpdate();
}

void App::RefreshFacts() {
  facts_.reset();
  node_.Ask(settings().common);
}

std::vector<Condition> App::LacksWith(const config::Settings& other) {
  const auto machine = machine_.state();
  if (machine == nullptr || machine->platform == inventory::Platform::kUnknown) return {};
  auto lacks = cdi::FindLacks(other, *machine, node_.Read(other, machine->platform),
                              apis_->ApiWith(other, machine->platform));
  if (auto lack = LackOfImexChannel(other, machine.get())) lacks.push_back(*std::move(lack));
  return lacks;
}

void App::WriteCdiFiles(const resources::Inputs& in) {
  const MonoTime now = deps_.clock.Now();
  const inventory::Platform platform = in.machine->platform;
  if (facts_ == nullptr || facts_->platform != platform ||
      now - facts_read_ >= settings().plugin.rescan_interval) {
    facts_ = std::make_shared<const cdi::NodeFacts>(node_.Read(settings(), platform));
    facts_read_ = now;
  }
  const bool uses_dra = apis_->ApiWith(settings(), platform) == config::Api::kDra;
  driver_access_ = driver_access_finder_.Update(in, facts_, uses_dra);

  has_offered_ = has_offered_ || apis_->offers();
  std::string standby = WhyStandBy(ConditionSource::kDriverFiles);
  if (standby.empty()) {
    if (cdi_files_.overwritten() && !instances_.AnotherGpuPluginRuns()) cdi_files_.WriteAgain();
    cdi_names_ = cdi_files_.Update(in, driver_access_);
    standby = WhyStandBy(ConditionSource::kCdi);
  }
  standby_timer_.Cancel();
  if (!standby.empty()) {
    cdi_names_ = nullptr;
    standby_timer_ = deps_.loop.After(kStandbyPoll, [this] { RequestUpdate(); });
    if (standby != standby_)
      log::Warning("leaving the node to the other plugin", {{"why", standby}});
  }
  standby_ = std::move(standby);
}

// Only before our first offer. Later, a trouble of the node would make both instances step back.
std::string App::WhyStandBy(ConditionSource source) {
  if (has_offered_) return "";
  std::string why;
  bool is_useless = false;  // no pod would get a GPU from us, so waiting costs nothing
  if (late_driver_.is_awaited()) {
    // Without --fail-on-init-error, a rollout must pass the nodes that have no driver at all.
    is_useless = settings().common.fail_on_init_error;
    const os::HostFs host(settings().common.host_root);
    if (!is_useless && !host.Exists("/proc/driver/nvidia/version")) return "";
    why = machine_.driver_error() + ". Next step: " + config::HowToReachDriver(settings());
  } else if (const auto lack = LackOfImexChannel(settings(), machine_.state().get())) {
    is_useless = true;
    why = lack->message;
  } else if (machine_.driver_error().empty()) {
    for (const Condition& each : conditions_.Of(source)) {
      if (is_useless || !report::SpoilsAnswers(each) || each.target != Target()) continue;
      is_useless = each.blocks;
      why = each.message + (each.next_step.empty() ? "" : ". Next step: " + each.next_step);
    }
  }
  if (why.empty()) return "";
  if (!is_useless) {
    return instances_.AnotherServes() || instances_.OtherDraPlugins("").ndp_shown ? why : "";
  }
  const MonoTime now = deps_.clock.Now();
  if (instances_.AnotherGpuPluginRuns()) standby_until_ = now + kStandbyGrace;
  return now < standby_until_ ? why : "";
}

}  // namespace ndp::app
