#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <filesystem>
#include <set>

#include "app/handover.h"
#include "app/service_settings.h"
#include "cli/doctor_checks.h"
#include "config/deployment.h"
#include "holders/pod_resources_socket.h"
#include "os/file.h"
#include "os/unix_socket.h"
#include "status/status_text.h"
#include "status/summary.h"

namespace ndp::cli {

namespace {

using Level = Finding::Level;

}  // namespace

void CheckKubelet(Examination& exam) {
  const std::string& socket = exam.plugin().kubelet_socket;
  const std::string what = "kubelet";
  if (socket.empty()) {
    exam.Add(Level::kFine, what, "not used, because --kubelet-socket is empty");
    return;
  }
  const auto connected = os::ConnectUnix(socket);
  if (!os::SomebodyListens(connected)) {
    exam.Add(
        Level::kFailure, what, connected.error().message(),
        "start the kubelet. Its socket is in /var/lib/kubelet/device-plugins, even with another "
        "--root-dir; if this process sees it elsewhere, set --kubelet-socket");
    return;
  }
  exam.Add(Level::kFine, what, socket);
  const std::filesystem::path pods = holders::FindPodResourcesSocket(exam.loaded.settings);
  if (!os::SomebodyListens(os::ConnectUnix(pods))) {
    exam.Add(Level::kWarning, what, fmt::format("{} does not answer", pods.string()),
             fmt::format("the plugin needs this socket to see which pods have terminated: {}. Then "
                         "run this check in the plugin's pod",
                         config::HowToReachPodResources(exam.deployment)));
  }
}

void CheckConfiguration(Examination& exam) {
  const std::string what = "configuration";
  const bool from_pod =
      exam.status
          ? exam.status->settings_from_pod
          : os::Identify(app::ServicePaths{.plugins = exam.plugin().socket_dir}.handover).ok();
  if (from_pod) exam.Add(Level::kFine, what, std::string(status::kSettingsFromPod));

  std::string file = exam.common().config_file;
  std::string error = exam.config_error;
  std::vector<std::string> warnings = exam.loaded.warnings;
  if (file.empty() && exam.status) {
    // The plugin has checked its own file, which this process may not see.
    file = exam.status->settings.At("config-file").TextAt("value");
    for (const Condition& each : exam.status->conditions) {
      if (each.reason == Reason::kConfigInvalid) error = each.message;
      if (each.reason == Reason::kConfigWarning) warnings.push_back(each.message);
    }
  } else if (file.empty() && !from_pod && exam.host().Exists(app::kPackagedConfig)) {
    file = exam.host().Path(app::kPackagedConfig);
    const auto loaded = config::Load({.flags = {{"config-file", {file}}}, .file_only = true});
    if (loaded.ok()) {
      warnings = loaded->warnings;
    } else {
      error = loaded.error().message();
    }
  }

  if (!error.empty()) {
    exam.Add(Level::kFailure, what, error,
             "correct the file, and check it with `ndp config validate FILE`");
    return;
  }
  for (const std::string& warning : warnings) {
    exam.Add(Level::kWarning, what, warning, "correct or remove the setting");
  }
  if (!warnings.empty() || from_pod) return;
  if (file.empty() && !exam.status) {
    exam.Add(Level::kNotChecked, what, "CONFIG_FILE is not set here");
  } else {
    exam.Add(Level::kFine, what, file.empty() ? "the plugin has no file" : file);
  }
}

void CheckPlugin(Examination& exam) {
  const std::string what = "plugin";
  if (!exam.status) {
    exam.Add(Level::kFailure, what, exam.status_error,
             "read the log of the plugin's pod on this node: kubectl -n NAMESPACE logs POD");
    return;
  }
  if (const Condition* second = exam.status->FindCondition(Reason::kSecondPlugin)) {
    exam.Add(Level::kWarning, "second plugin", second->message, second->next_step);
  }
  const report::Tone tone = status::NodeTone(*exam.status);
  const bool blocked = std::ranges::any_of(exam.status->conditions, &Condition::blocks);
  const bool fine = exam.status->conditions.empty() && tone == report::Tone::kGood;
  std::set<std::string> reasons;
  for (const Condition& each : exam.status->conditions) reasons.insert(each.reason.name());
  std::string text = exam.status->summary;
  if (!reasons.empty()) text += fmt::format(" Conditions: {}.", fmt::join(reasons, ", "));
  exam.Add(blocked || tone == report::Tone::kBad ? Level::kFailure
           : fine                                ? Level::kFine
                                                 : Level::kWarning,
           what, text, fine ? "" : "`ndp status` says what is wrong and what to do");
}

}  // namespace ndp::cli
