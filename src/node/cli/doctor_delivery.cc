#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <string_view>

#include "base/text.h"
#include "cdi/delivery.h"
#include "cli/doctor_checks.h"
#include "config/deployment.h"
#include "config/enum_names.h"
#include "health/machine.h"
#include "inventory/scan.h"
#include "nvml/driver_root.h"
#include "report/answer_rules.h"

namespace ndp::cli {
namespace {

using Level = Finding::Level;
using Strategy = config::DeviceListStrategy;

bool HasPluginsFile(const std::filesystem::path& directory) {
  return std::ranges::any_of(
      os::HostFs(directory).List("/").value_or({}),
      [](const std::string& file) { return file.starts_with(cdi::kVendor); });
}

// Our view of the node, with what the running plugin has been told and has chosen.
config::Settings SettingsOfPlugin(const Examination& exam) {
  config::Settings settings = exam.loaded.settings;
  settings.plugin.deployment = exam.deployment;
  if (!exam.status) return settings;
  const auto value = [&exam](std::string_view id) -> const doc::Value& {
    return exam.status->settings.At(id).At("value");
  };
  settings.plugin.pass_device_specs = value("pass-device-specs").Text() == "true";
  settings.cdi.hook_path = value("nvidia-cdi-hook-path").Text();
  settings.cdi.annotation_prefix = value("cdi-annotation-prefix").Text();
  settings.cdi.spec_dir = value("cdi-spec-dir").Text();
  for (const doc::Value& hook : value("cdi-disable-hooks").items()) {
    settings.cdi.disabled_hooks.insert(hook.Text());
  }
  if (const auto& chosen = exam.status->device_list) {
    // `auto` takes the index itself if the runtime needs it.
    const bool by_index =
        value("device-id-strategy").Text() == "index" || chosen->why != "configured";
    settings.plugin.device_id_strategy =
        by_index ? config::DeviceIdStrategy::kIndex : config::DeviceIdStrategy::kUuid;
    settings.plugin.device_list_strategies.clear();
    for (const std::string_view name : Split(chosen->strategy, ',')) {
      if (const auto strategy = config::FromName<Strategy>(Trim(name))) {
        settings.plugin.device_list_strategies.insert(*strategy);
      }
    }
  }
  return settings;
}

// The plugin's pod may mount the directory from another path, so we look for its files.
void FindCdiDirectory(const std::optional<os::HostFs>& node, config::Settings& settings) {
  if (!node) return;
  const nvml::DriverRoot root(*node);
  const auto directories = cdi::ReadContainerRuntime(root).cdi_directories;
  for (const std::string& directory : directories.value_or(std::vector<std::string>())) {
    const auto real = root.Locate(directory);
    if (real && HasPluginsFile(*real)) settings.cdi.spec_dir = *real;
  }
}

void CheckRuntime(Examination& exam, const cdi::ContainerRuntime& runtime) {
  if (runtime.socket.empty()) {
    exam.Add(Level::kNotChecked, "container runtime", "it cannot be seen from here",
             "run `ndp doctor` on the node, outside of containers");
  } else {
    exam.Add(Level::kFine, "container runtime",
             fmt::format("{}, {}", runtime.name, runtime.socket));
  }
}

// The plugin has checked the runtime, and has a condition if it is in doubt.
void CheckDra(Examination& exam, const report::NodeReport& node) {
  bool fine = true;
  for (const Reason::Id reason : {Reason::kNoCdiInRuntime, Reason::kSlicesNotPublished}) {
    const Condition* found = node.FindCondition(reason);
    if (found != nullptr) fine = exam.Add(Level::kWarning, "DRA", found->message, found->next_step);
  }
  std::set<std::string> claims;
  for (const report::GpuReport& gpu : node.gpus) {
    claims.insert(gpu.claims.begin(), gpu.claims.end());
  }
  if (!fine) return;
  exam.Add(Level::kFine, "DRA", fmt::format("in use; prepared claims: {}", claims.size()));
}

// What the plugin reports counts. We may see more of the node than it does, or less.
void CheckNeeds(Examination& exam, const cdi::Delivery& delivery) {
  std::set<Reason::Id> reported;
  if (exam.status) {
    for (const Condition& each : exam.status->conditions) {
      if (!report::SpoilsAnswers(each) || !reported.insert(each.reason.id()).second) continue;
      exam.Add(Level::kFailure, "GPUs in containers", each.message,
               each.next_step.empty() ? "see `ndp status`" : each.next_step);
    }
  }
  for (const cdi::Need& need : delivery.needs) {
    if (reported.contains(need.reason)) continue;
    exam.Add(need.met == cdi::Fact::kYes  ? Level::kFine
             : need.met == cdi::Fact::kNo ? Level::kFailure
                                          : Level::kNotChecked,
             need.subject, need.text, need.next_step);
  }
}

// If systemd manages the cgroups of pods, a reload resets their devices to those that it knows.
void CheckSystemdReload(Examination& exam, const cdi::Delivery& delivery,
                        const std::optional<os::HostFs>& node) {
  const std::string what = "systemctl daemon-reload";
  const os::HostFs roots[] = {node.value_or(exam.host()),
                              os::HostFs(exam.common().driver_root_ctr_path), exam.host()};
  const auto exists = [&roots](const std::string& path) {
    return std::ranges::any_of(roots, [&path](const os::HostFs& root) {
      return nvml::DriverRoot(root).Resolve(path).has_value();
    });
  };
  if (exists("/sys/fs/cgroup/kubepods") || exists("/sys/fs/cgroup/devices/kubepods")) {
    exam.Add(Level::kFine, what, "systemd does not manage the cgroups of pods");
    return;
  }
  if (!exists("/run/systemd/system")) {
    exam.Add(Level::kNotChecked, what, "systemd cannot be seen from here");
    return;
  }
  const bool is_auto =
      config::ShortText(exam.PluginSettings().At("device-list-strategy").At("value")) == "auto";
  const bool passed =
      delivery.passed_nodes != cdi::PassedNodes::kNone || (is_auto && delivery.facts.dev.can_pass);
  if (delivery.uses_nvidias_runtime() && !delivery.uses_cdi() && !passed) {
    exam.Add(Level::kWarning, what,
             "running pods can lose their GPUs, unless NVIDIA's runtime is in CDI mode",
             config::HowToSet(exam.deployment, "PASS_DEVICE_SPECS", "true") +
                 ", then restart the GPU pods");
  }
  const os::HostFs devices = health::DevicesRoot(exam.common());
  std::vector<std::string> unlinked;
  for (const std::string& path : inventory::ReadDeviceNodes(devices)) {
    const auto device = devices.Device(path);
    if (device.ok() && !exists(fmt::format("/dev/char/{}:{}", device->major, device->minor))) {
      unlinked.push_back(path.substr(path.rfind('/') + 1));
    }
  }
  if (unlinked.empty()) {
    exam.Add(Level::kFine, what, "/dev/char has links to the device nodes");
    return;
  }
  exam.Add(Level::kWarning, what,
           fmt::format("/dev/char has no link to {}. With runc 1.1.3 to 1.1.6 or systemd before "
                       "240, running pods can lose their GPUs",
                       Join(unlinked, ", ")),
           "update these programs, or run `nvidia-ctk system create-dev-char-symlinks "
           "--create-all` after each boot");
}

}  // namespace

void CheckDelivery(Examination& exam, inventory::Platform platform) {
  const auto node = cdi::FindNodeRoot(exam.common());
  config::Settings settings = SettingsOfPlugin(exam);
  FindCdiDirectory(node, settings);
  const cdi::NodeFacts facts = cdi::NodeFactsReader().Read(settings, platform);
  CheckRuntime(exam, facts.runtime);

  const bool uses_dra = exam.status && exam.status->uses_dra;
  cdi::Delivery delivery;
  if (uses_dra) {
    // For claims, only a driver-mounts that is set counts, not one that `auto` has chosen.
    if (exam.status->device_list && exam.status->device_list->why != "configured") {
      settings.plugin.device_list_strategies = {Strategy::kAuto};
    }
    CheckDra(exam, *exam.status);
    delivery = cdi::ChooseDelivery(settings, facts, config::Api::kDra);
    // A plugin in a pod may not see the hook that we see. No claim may have a file yet.
    if (facts.reads_cdi_directory == cdi::Fact::kNo) {
      std::erase_if(delivery.needs,
                    [](const cdi::Need& need) { return need.reason == Reason::kRuntimeNotSetUp; });
      exam.Add(Level::kNotChecked, "CDI directory", "only the plugin's pod knows where it is");
    }
  } else if (exam.status && exam.status->device_list) {
    delivery = cdi::ChooseDelivery(settings, facts);
    delivery.why = exam.status->device_list->why;
  } else if (exam.PluginSettings().At("device-list-strategy").TextAt("origin") != "default") {
    delivery = cdi::ChooseDelivery(settings, facts);
  } else {
    exam.Add(Level::kNotChecked, "device list strategy", "the plugin has not said which it uses");
    delivery.facts = facts;
  }
  if (!uses_dra && !delivery.strategies.empty()) {
    exam.Add(Level::kFine, "device list strategy",
             fmt::format("{} ({})", delivery.name(), delivery.why));
  }
  if (delivery.uses(Strategy::kDriverMounts) ||
      (delivery.mounts_driver() && !delivery.adds_hooks)) {
    exam.Add(Level::kNotChecked, "images", cdi::kOwnLibcudaAdvice);
  }
  CheckNeeds(exam, delivery);
  if (platform == inventory::Platform::kNvml) CheckSystemdReload(exam, delivery, node);
}

}  // namespace ndp::cli
