#include "app/live_config.h"

#include <fmt/format.h>

#include <algorithm>
#include <tuple>
#include <utility>

#include "app/handover.h"
#include "base/log.h"
#include "base/text.h"
#include "doc/json.h"
#include "inventory/selection.h"
#include "mps/status_files.h"
#include "nvml/driver_search.h"
#include "resources/build.h"
#include "resources/offered_devices.h"

namespace ndp::app {
namespace {

void LogChanges(const config::Loaded& before, const config::Loaded& now) {
  const doc::Value changes = config::Changes(before, now);
  if (changes.entries().empty()) {
    log::Info("no setting has changed");
  } else {
    log::Info("settings have changed", {log::Field::Json("changes", doc::ToJson(changes))});
  }
}

// Users must edit their own file, so messages do not name the service's copy.
std::string ForPeople(const config::Settings& settings, std::string message) {
  const std::string copy = "configuration file " + settings.common.config_file;
  const std::size_t at = message.find(copy);
  if (at == std::string::npos || !IsHandedOver(settings)) return message;
  return message.replace(at, copy.size(), "configuration file of the plugin's pod");
}

const char* HowToCorrect(const config::Settings& settings) {
  if (IsHandedOver(settings)) {
    if (!ReadHandover({.plugins = settings.plugin.socket_dir}).ok()) return kRepairHandover;
    return "correct the configuration of the plugin's pod, or the node's label that chooses it";
  }
  return config::IsFromAgent(settings)
             ? "correct the configuration, or the node's label that chooses it"
             : "correct the configuration file; it is read again when it changes";
}

Error Refusal(const config::Settings& settings, const Lack& lack) {
  // The steps for devices can begin with their own purpose.
  const std::string lead = lack.subject == kDevicesSubject ? "; " : "; to use it, ";
  return Error(Code::kInvalidArgument,
               fmt::format("configuration file {}: pods would not get their GPUs: {}{}",
                           settings.common.config_file, lack.text,
                           lack.next_step.empty() ? "" : lead + lack.next_step));
}

Sight Joined(const Sight& one, const Sight& other) {
  return {.driver = one.driver || other.driver,
          .device_nodes = one.device_nodes || other.device_nodes,
          .runtime = one.runtime || other.runtime};
}

config::Inputs WithFile(config::Inputs inputs, const std::string& file, const std::string& text) {
  inputs.flags["config-file"] = {file};
  inputs.read_file = [text](const std::string&) { return Result<std::string>(text); };
  return inputs;
}

// Whether a variable of this process stays if the chart gives a new pod `variables`.
bool KeepsVariable(const config::Settings& settings, const std::string& name,
                   const std::map<std::string, std::string>& variables) {
  if (IsHandedOver(settings) && config::ProcessEnv(name)) return true;  // the service's own
  const auto strategy = variables.find("DEVICE_LIST_STRATEGY");
  if (settings.plugin.strategy_was_auto && strategy != variables.end() &&
      strategy->second == "auto") {
    // The pod hands over what `auto` has chosen.
    if (name == strategy->first) return true;
    if (name == "PASS_DEVICE_SPECS" || name == "DEVICE_ID_STRATEGY")
      return !variables.contains(name);
  }
  return name == "NODE_NAME" ||
         std::ranges::none_of(config::AllOptions(), [&](const config::Option& option) {
           return option.bind.place != config::Place::kContainer &&
                  std::ranges::count(option.env, name) > 0;
         });
}

bool AwaitsAgent(const FileState& file) { return file.state == FileState::State::kAwaitsAgent; }

constexpr char kWaitsForDriver[] =
    "the changed configuration waits until the driver is available, because it cannot be checked "
    "now";
constexpr char kWaitsForScan[] = "the changed configuration waits for the next scan of the GPUs";

}  // namespace

LiveConfig::LiveConfig(config::Loaded loaded, Deps deps)
    : deps_(std::move(deps)),
      loaded_(std::move(loaded)),
      saved_(deps_, {store::Id::kConfig, {.plugins = settings().plugin.socket_dir}}) {
  if (loaded_.file_error.empty()) return;
  const Code code = loaded_.awaits_agent ? config::kAgentIsLate : Code::kInvalidArgument;
  file_ = NextFileState(file_, {.error = Error(code, loaded_.file_error)});
  stage_ = Stage::kSaved;
}

void LiveConfig::Watch() {
  const std::string& file = settings().common.config_file;
  if (file.empty()) return;
  watch_ = std::make_unique<os::FileWatch>(
      deps_.loop, deps_.directories, file, [this] { Reload("the configuration file has changed"); },
      [this] { return config::ReadText(settings(), deps_.inputs); });
  // It may have changed after it was read and before it was watched.
  const auto now = config::Load(deps_.inputs);
  const bool was_valid = loaded_.file_error.empty();
  if (now.ok() != was_valid || (now.ok() && now->text != loaded_.text)) {
    Reload("the configuration file has changed during the start");
  }
}

void LiveConfig::Reload(const std::string& why) {
  log::Info("loading the configuration again", {{"why", why}});
  if (watch_ != nullptr) watch_->Update();
  auto next = Load(deps_.inputs);
  const FileCheck check = next.ok() ? Consider(*std::move(next)) : FileCheck{.error = next.error()};
  file_ = NextFileState(file_, check);
  deps_.changed();
  if (!check.error) return;
  deps_.metrics
      .AddCounter("ndp_config_reload_errors_total", "Configurations that were refused on reload.")
      .Increment();
}

Result<config::Loaded> LiveConfig::Load(const config::Inputs& inputs) const {
  NDP_TRY(config::Loaded next, config::Load(inputs));
  config::Common& now = next.settings.common;
  const config::Common& before = settings().common;
  if ((now.driver_root != before.driver_root || now.dev_root != before.dev_root) &&
      DriverPlace(config::ToJson(next)) == DriverPlace(config::ToJson(loaded_)) &&
      !nvml::HasDriver(os::HostFs(now.driver_root_ctr_path))) {
    now.driver_root = before.driver_root;
    now.dev_root = before.dev_root;
    now.driver_root_ctr_path = before.driver_root_ctr_path;
  }
  return next;
}

Verdict LiveConfig::VerdictOn(const config::Loaded& next) const {
  const doc::Value changes = config::Changes(loaded_, next);
  const auto is_name = [](const doc::Value::Entry& each) { return each.key == "config-file"; };
  if (std::ranges::all_of(changes.entries(), is_name)) return {};
  return deps_.compare(next, loaded_, file_.Holds(next.text) ? file_.lack : std::nullopt);
}

FileCheck LiveConfig::Consider(config::Loaded next) {
  newest_has_layout_ = next.settings.mig.on();
  FileCheck check{.text = next.text, .verdict = VerdictOn(next)};
  if (check.verdict.lack) check.error = Refusal(next.settings, *check.verdict.lack);
  if (check.verdict.kind != Verdict::Kind::kWorks) return check;
  Earlier earlier{.loaded = loaded_, .seen = deps_.sight()};
  if (const Status taken = TakeOver(std::move(next)); !taken.ok()) return {.error = taken.error()};
  // A configuration that has never met the driver is not one to go back to.
  if (loaded_.text == earlier.loaded->text || (earlier_ && !earlier_->seen.driver)) return check;
  earlier_ = earlier.seen.is_complete() ? std::nullopt : std::optional(std::move(earlier));
  return check;
}

void LiveConfig::JudgeAgain() {
  if (file_.is_held()) TryHeldAgain();
  if (earlier_) CompareWithEarlier();
}

void LiveConfig::TryHeldAgain() {
  const auto next = Load(deps_.inputs);
  if (!next.ok()) return;  // the watch reports that
  const Verdict verdict = VerdictOn(*next);
  const bool is_news = verdict.lack
                           ? !file_.lack || !file_.lack->IsAbout(*verdict.lack) ||
                                 file_.lack->ends_with_layout != verdict.lack->ends_with_layout
                           : verdict.kind == Verdict::Kind::kWorks;
  if (is_news) Reload("the node has changed");
}

void LiveConfig::CompareWithEarlier() {
  // Each time, because the driver may have come to a directory of its own.
  if (earlier_->is_saved_file && stage_ == Stage::kNew) {
    auto saved = config::LoadSaved(deps_.inputs, Error(Code::kNotFound, "none is saved"));
    earlier_->loaded.reset();
    if (saved.ok() && saved->text != loaded_.text) earlier_->loaded = *std::move(saved);
  }
  if (!earlier_->loaded) {
    // Until the GPUs are known, another file may come.
    if (deps_.machine()->platform != inventory::Platform::kUnknown) earlier_.reset();
    return;
  }
  const Sight seen = Joined(earlier_->seen, deps_.sight());
  if (seen.driver && seen == earlier_->seen) return;
  const Verdict verdict = deps_.compare(loaded_, *earlier_->loaded, std::nullopt);
  if (verdict.kind == Verdict::Kind::kWorks) {
    earlier_->seen = Joined(earlier_->seen, deps_.sight());
    if (earlier_->seen.is_complete()) earlier_.reset();
    return;
  }
  const bool is_saved = stage_ != Stage::kNew;
  if (verdict.kind == Verdict::Kind::kUnknown && is_saved) return;
  config::Loaded earlier = *std::exchange(earlier_, std::nullopt)->loaded;
  FileCheck check{.text = loaded_.text, .verdict = verdict, .was_in_use = true};
  if (verdict.lack) check.error = Refusal(settings(), *verdict.lack);
  earlier.file_error = check.error ? check.error->message() : kWaitsForDriver;
  if (!TakeOver(std::move(earlier)).ok()) return;
  file_ = NextFileState(file_, check);
  if (is_saved) saved_.Save(loaded_.text);
}

void LiveConfig::FollowDriver() {
  auto next = config::Load(deps_.inputs);
  const bool is_file_in_use = next.ok() && file_.state == FileState::State::kInUse;
  if (!is_file_in_use) {
    const Code code = AwaitsAgent(file_) ? config::kAgentIsLate : Code::kUnavailable;
    next = config::LoadSaved(deps_.inputs,
                             Error(code, file_.error.empty() ? kWaitsForDriver : file_.error));
  }
  if (!next.ok()) return;
  const config::Common& before = settings().common;
  const config::Common& now = next->settings.common;
  // While a driver container restarts, no directory has the driver.
  if ((now.driver_root == before.driver_root && now.dev_root == before.dev_root &&
       now.driver_root_ctr_path == before.driver_root_ctr_path) ||
      !nvml::HasDriver(os::HostFs(now.driver_root_ctr_path))) {
    return;
  }
  // The watch brings a changed file, which needs a verdict.
  if (is_file_in_use && next->text != loaded_.text) return;
  log::Info("loading the configuration again", {{"why", "the driver is in another directory now"}});
  std::ignore = TakeOver(*std::move(next));
}

Status LiveConfig::TakeOver(config::Loaded next) {
  const bool is_new =
      next.file_error.empty() && (stage_ == Stage::kNew || next.text != loaded_.text);
  if (auto fits = ResourcesWith(next, is_new); !fits.ok()) return std::move(fits).error();
  NDP_TRY(deps_.apply(next));
  const config::Loaded before = std::exchange(loaded_, std::move(next));
  if (is_new) {
    stage_ = Stage::kNew;
  } else if (stage_ == Stage::kNew) {
    stage_ = Stage::kSaved;  // an earlier configuration has replaced the new one
  }
  misfit_.clear();
  LogChanges(before, loaded_);
  built_for_ = nullptr;
  deps_.changed();
  return {};
}

Result<std::optional<resources::Resources>> LiveConfig::ResourcesWith(const config::Loaded& next,
                                                                      bool is_new) const {
  const auto machine = deps_.machine();
  if (machine == nullptr || machine->platform == inventory::Platform::kUnknown) return std::nullopt;
  inventory::MachineState selected = *machine;
  inventory::ApplySelection(next.settings.devices, selected);
  NDP_TRY(auto built, resources::Build(next.settings, selected,
                                       {.loading = is_new,
                                        .former = &resources_,
                                        .mps_installed = mps_installed_,
                                        .devices_change = next.settings.mig.on()})
                          .Context("configuration file " + next.settings.common.config_file));
  resources::CompareMigLayouts(next.settings, selected, deps_.conditions, built);
  return std::optional(std::move(built));
}

Result<LiveConfig::Preview> LiveConfig::Try(const std::string& file,
                                            const std::string& text) const {
  NDP_TRY(config::Loaded next, Load(WithFile(deps_.inputs, file, text)));
  Verdict verdict = VerdictOn(next);
  return PreviewOf(std::move(next), std::move(verdict));
}

Result<LiveConfig::Preview> LiveConfig::TryInNewPod(
    const std::string& file, const std::string& text,
    std::map<std::string, std::string> variables) const {
  config::Inputs inputs = WithFile(deps_.inputs, file, text);
  inputs.env = [&](const std::string& name) -> std::optional<std::string> {
    if (KeepsVariable(settings(), name, variables)) return deps_.inputs.env(name);
    const auto found = variables.find(name);
    return found == variables.end() ? std::nullopt : std::optional(found->second);
  };
  NDP_TRY(config::Loaded next, Load(inputs));
  // The default strategy follows the new pod's WAIT_FOR_DRIVER, and not that of this process.
  if (const auto waits = variables.find("WAIT_FOR_DRIVER");
      waits != variables.end() &&
      next.origins.at("device-list-strategy").source == config::Source::kDefault) {
    variables["DEVICE_LIST_STRATEGY"] = waits->second == "true" ? "auto" : "envvar";
    NDP_TRY(next, Load(inputs));
  }
  Verdict verdict = VerdictOn(next);
  // The chart mounts what the values need, so a new pod may see what this one does not.
  const bool has_mounts = os::HostFs().IsDirectory(next.settings.common.driver_root_ctr_path) &&
                          os::HostFs().IsDirectory(next.settings.cdi.spec_dir) &&
                          DriverPlace(config::ToJson(next)) == DriverPlace(config::ToJson(loaded_));
  if (verdict.lack && verdict.lack->subject != kComputeModeSubject &&
      verdict.lack->subject != kDevicesSubject && !has_mounts) {
    next.warnings.push_back("unless the new pod's mounts fix it, pods would not get their GPUs: " +
                            verdict.lack->text);
    verdict = {};
  }
  return PreviewOf(std::move(next), std::move(verdict));
}

Result<LiveConfig::Preview> LiveConfig::PreviewOf(config::Loaded next, Verdict verdict) const {
  if (verdict.lack) return Refusal(next.settings, *verdict.lack);
  NDP_TRY(auto offered, ResourcesWith(next, /*is_new=*/Trim(next.text) != Trim(loaded_.text)));
  return Preview{
      .loaded = std::move(next), .resources = std::move(offered), .verdict = std::move(verdict)};
}

Result<LiveConfig::Preview> LiveConfig::TryPresent() const {
  NDP_TRY(auto offered, ResourcesWith(loaded_, /*is_new=*/false));
  return Preview{.loaded = loaded_, .resources = std::move(offered)};
}

bool LiveConfig::BuildResources() {
  const auto machine = deps_.machine();
  const bool has_mps = settings().sharing.fallback.empty() ||
                       mps::ReadInstalled(settings().plugin.mps_root_ctr_path);
  if (std::exchange(mps_installed_, has_mps) != has_mps) built_for_ = nullptr;
  if (std::exchange(built_for_, machine) == machine) return false;
  const bool is_new = stage_ == Stage::kNew && machine->platform != inventory::Platform::kUnknown;
  auto built = resources::Build(settings(), *machine,
                                {.loading = is_new,
                                 .former = &resources_,
                                 .mps_installed = mps_installed_,
                                 .devices_change = settings().mig.on()});
  if (built) {
    resources_ = *std::move(built);
    misfit_.clear();
    CompareMigLayouts();
    if (is_new) stage_ = Stage::kAccepted;
    return true;
  }
  Error why = built.error().WithContext("configuration file " + settings().common.config_file);
  if (is_new) {
    const Status saved = UseSaved(why);
    if (saved.ok()) return BuildResources();
    why = saved.error();
  }
  misfit_ = why.message();
  return false;
}

bool LiveConfig::CompareMigLayouts() {
  return misfit_.empty() && built_for_ != nullptr &&
         resources::CompareMigLayouts(settings(), *built_for_, deps_.conditions, resources_);
}

Status LiveConfig::UseSaved(const Error& why) {
  NDP_TRY(config::Loaded saved, config::LoadSaved(deps_.inputs, why));
  if (saved.text == loaded_.text) {
    // The same text was accepted before, so the machine has changed. That is only a warning.
    stage_ = Stage::kSaved;
    built_for_ = nullptr;
    return {};
  }
  NDP_TRY(TakeOver(std::move(saved)).Context(why.message() + "; the last accepted configuration"));
  file_ = NextFileState(file_, {.error = why, .was_in_use = true});
  return {};
}

// Only a new text is saved, so that an older instance does not overwrite what a newer one has
// saved.
void LiveConfig::Save() {
  if (settings().common.config_file.empty() || stage_ == Stage::kNew) return;
  const bool is_unsaved = stage_ == Stage::kAccepted && loaded_.file_error.empty();
  stage_ = Stage::kSaved;
  if (is_unsaved) return saved_.Save(loaded_.text);
  // Also the agent's default on a new node: MPS needs the file.
  saved_.Keep(loaded_.text);
}

Status LiveConfig::Ready() const {
  if (AwaitsAgent(file_)) return Error(Code::kUnavailable, config::kAgentHasNotChosen);
  for (const std::string* error : {&file_.error, &misfit_}) {
    if (error->empty()) continue;
    return Error(Code::kUnavailable, "invalid configuration: " + ForPeople(settings(), *error));
  }
  return {};
}

std::vector<Condition> LiveConfig::conditions() const {
  std::vector<Condition> conditions;
  for (const std::string* error : {&file_.error, &misfit_}) {
    if (error->empty()) continue;
    if (error == &file_.error && AwaitsAgent(file_)) {
      conditions.push_back(
          {.reason = Reason::kConfigWarning,
           .message = config::kAgentHasNotChosen,
           .next_step =
               "none, unless this persists; the last accepted or the only configuration is in use",
           .remedy = Remedy::kWait});
      continue;
    }
    conditions.push_back({.reason = Reason::kConfigInvalid,
                          .message = ForPeople(settings(), *error),
                          .next_step = HowToCorrect(settings())});
  }
  if (file_.state == FileState::State::kWaitsForDriver) {
    conditions.push_back(
        {.reason = Reason::kConfigWarning,
         .message = holds_mig_layout() && deps_.sight().driver ? kWaitsForScan : kWaitsForDriver,
         .next_step = "none; the last accepted configuration is in use",
         .remedy = Remedy::kWait});
  }
  if (const auto trouble = saved_.trouble()) conditions.push_back(*trouble);
  for (const std::string& warning : loaded_.warnings) {
    conditions.push_back(
        {.reason = Reason::kConfigWarning, .message = ForPeople(settings(), warning)});
  }
  return conditions;
}

}  // namespace ndp::app
