// Reloads the configuration while the program runs.
#include <filesystem>
#include <utility>

#include "app/app.h"
#include "base/log.h"
#include "doc/json.h"
#include "machine/selection.h"
#include "os/file.h"
#include "resources/build.h"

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

}  // namespace

void App::WatchConfig() {
  const std::string& file = settings().common.config_file;
  if (file.empty()) return;
  config_watch_ = std::make_unique<os::FileWatch>(
      deps_.loop, directories_, file, [this] { Reload("the configuration file has changed"); },
      [this] { return config::ReadText(settings(), deps_.inputs); });
  // It may have changed after it was read and before it was watched.
  const auto now = config::Load(deps_.inputs);
  const bool was_valid = loaded_.file_error.empty();
  if (now.ok() != was_valid || (now.ok() && now->text != loaded_.text)) {
    Reload("the configuration file has changed during the start");
  }
}

void App::Reload(const std::string& why) {
  log::Info("loading the configuration again", {{"why", why}});
  if (config_watch_ != nullptr) config_watch_->Update();
  auto next = config::Load(deps_.inputs);
  const Status taken = next ? TakeOver(*std::move(next)) : Status(next.error());
  RequestUpdate();
  if (taken.ok()) return;
  config_error_ = taken.error().message();
  metrics_
      .AddCounter("ndp_config_reload_errors_total", "Configurations that were refused on reload.")
      .Increment();
}

Status App::TakeOver(config::Loaded next) {
  const bool is_new = next.file_error.empty() && (config_is_new_ || next.text != loaded_.text);
  if (auto fits = ResourcesWith(next, is_new); !fits.ok()) return std::move(fits).error();
  const config::ListenAddress& address = next.settings.web.listen_address;
  const bool moved = address != settings().web.listen_address;
  // An address that could not be used before either is not a reason to refuse the configuration.
  if (const Status web = MoveWeb(address); !web.ok() && moved) return web.error();
  const config::Loaded before = std::exchange(loaded_, std::move(next));
  changed_settings_ = status::ChangedSettings(loaded_);
  config_is_new_ = is_new;
  config_error_ = loaded_.file_error;
  misfit_.clear();
  log::Init(settings().log);
  LogChanges(before, loaded_);
  machine_.Configure(settings());
  built_for_ = nullptr;
  RequestUpdate();
  return {};
}

Result<std::optional<resources::Resources>> App::ResourcesWith(const config::Loaded& next,
                                                               bool is_new) const {
  const auto machine = machine_.state();
  if (machine == nullptr || machine->platform == machine::Platform::kUnknown) return std::nullopt;
  machine::MachineState selected = *machine;
  machine::ApplySelection(next.settings.devices, selected);
  NDP_TRY(
      auto built,
      resources::Build(next.settings, selected,
                       {.loading = is_new, .former = &resources_, .mps_installed = mps_installed_})
          .Context("configuration file " + next.settings.common.config_file));
  return std::optional(std::move(built));
}

Status App::UseSavedConfig(const Error& why) {
  NDP_TRY(config::Loaded saved, config::LoadSaved(deps_.inputs, why));
  if (saved.text == loaded_.text) {
    // The same text was accepted before, so the machine has changed. That is only a warning.
    config_is_new_ = false;
    built_for_ = nullptr;
    return {};
  }
  return TakeOver(std::move(saved)).Context(why.message() + "; the last accepted configuration");
}

// Only a new text is saved, so that an older instance does not overwrite what a newer one has
// saved.
void App::SaveConfig() {
  const std::string file = config::SavedFile(settings());
  std::error_code error;
  // The directory may have been made again, or a new node uses the agent's default. MPS needs the
  // file.
  const bool lost = !config_is_new_ && !std::filesystem::exists(file, error);
  const bool accepted = config_to_save_ && loaded_.file_error.empty();
  if (settings().common.config_file.empty() || (!accepted && !lost) ||
      !std::filesystem::is_directory(settings().plugin.socket_dir, error)) {
    return;
  }
  const auto saved = os::AtomicWriteFile(file, loaded_.text, {.mode = 0600});
  config_to_save_ = !saved.ok();
  save_error_ = saved.ok() ? "" : saved.error().message();
}

std::vector<Condition> App::ProgramConditions() const {
  std::vector<Condition> conditions;
  for (const std::string* error : {&config_error_, &misfit_}) {
    if (error->empty()) continue;
    conditions.push_back(
        {.reason = "ConfigInvalid",
         .message = *error,
         .next_step = config::IsFromAgent(settings())
                          ? "correct the configuration, or the node's label that chooses it"
                          : "correct the configuration file; it is read again when it changes"});
  }
  if (!save_error_.empty()) {
    conditions.push_back(
        {.reason = "ConfigNotSaved",
         .message = "the configuration cannot be saved, so a restart with an invalid file would "
                    "fail: " +
                    save_error_,
         .next_step = "make the kubelet's device-plugins directory writable"});
  }
  if (!web_error_.empty()) {
    conditions.push_back({.reason = "ListenFailed",
                          .message = web_error_,
                          .next_step = "free the address, or change --listen-address"});
  }
  for (const std::string& warning : loaded_.warnings) {
    conditions.push_back({.reason = "ConfigWarning", .message = warning});
  }
  if (!control_error_.empty()) {
    conditions.push_back(
        {.reason = "NoControlSocket",
         .message = "commands such as `ndp status` cannot reach this instance: " + control_error_,
         .next_step = "make the kubelet's device-plugins directory writable"});
  }
  if (!node_file_error_.empty()) {
    conditions.push_back(
        {.reason = "NodeFileNotWritten",
         .message = "the cluster gets no labels or events from this node: " + node_file_error_,
         .next_step = "make the directory --agent-dir writable, or leave the option out"});
  }
  if (!directories_.trouble().empty()) {
    conditions.push_back(
        {.reason = "DirectoriesPolled",
         .message = "directories cannot be watched, only polled: " + directories_.trouble(),
         .next_step = "raise fs.inotify.max_user_instances and max_user_watches"});
  }
  return conditions;
}

}  // namespace ndp::app
