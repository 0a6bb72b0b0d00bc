// The file has one line of JSON. The configuration follows unchanged, because it may be UTF-16.
#include "app/handover.h"

#include <algorithm>
#include <string_view>

#include "base/text.h"
#include "cdi/device_nodes.h"
#include "doc/json.h"
#include "driver/injection.h"
#include "os/file.h"
#include "os/host_fs.h"

namespace ndp::app {
namespace {

constexpr std::string_view kContainerOptions[] = {
    "agent-dir",      "cdi-spec-dir",         "config-file",         "config-file-srcdir",
    "default-config", "driver-root-ctr-path", "fallback-strategies", "host-root",
    "kubelet-socket", "listen-address",       "mps-root-ctr-path"};

doc::Value GivenVariables(const config::Inputs& inputs) {
  doc::Value variables = doc::Value::Map();
  for (const config::Option* option : config::OptionsOf(inputs.program)) {
    const std::vector<std::string_view> names = option->EnvOf(inputs.program);
    if (names.empty() || std::ranges::count(kContainerOptions, option->flag) > 0) continue;
    for (const std::string_view name : names) {
      if (const auto value = inputs.env(std::string(name))) variables.Set(name, *value);
    }
    const auto flag = inputs.flags.find(std::string(option->flag));
    if (flag != inputs.flags.end() && !flag->second.empty()) {
      variables.Set(names.front(), Join(flag->second, ","));
    }
  }
  return variables;
}

// Only a container can see that NVIDIA's runtime is in use, so the pod decides what `auto` means.
void KeepChoiceOfRuntime(const config::Settings& settings, doc::Value& variables) {
  if (!settings.plugin.uses(config::DeviceListStrategy::kAuto)) return;
  const config::Common& common = settings.common;
  const std::string mounts = os::HostFs(common.host_root).Read("/proc/self/mountinfo").value_or("");
  const std::filesystem::path host_directories[] = {common.driver_root_ctr_path, common.host_root};
  if (driver::InjectedLibrary(mounts, host_directories).empty()) return;
  variables.Set("DEVICE_LIST_STRATEGY", "envvar");
  if (cdi::ReadDevView(common).can_pass) variables.Set("PASS_DEVICE_SPECS", "true");
}

}  // namespace

Status WriteHandover(const config::Inputs& inputs, const ServicePaths& paths) {
  const auto full = config::Load(inputs);
  NDP_TRY(const config::Loaded loaded, full.ok() ? full : config::LoadWithoutFile(inputs));
  doc::Value variables = GivenVariables(inputs);
  KeepChoiceOfRuntime(loaded.settings, variables);
  doc::Value head = doc::MapOf({{"variables", variables}});
  const Result<std::string> text = loaded.settings.common.config_file.empty()
                                       ? std::string("version: v1\n")
                                       : config::ReadText(loaded.settings, inputs);
  if (!text.ok()) head.Set("error", text.error().message());
  NDP_TRY(os::AtomicWriteFile(paths.handover, doc::ToJson(head) + "\n" + text.value_or(""),
                              {.mode = 0600, .sync = true}));
  return {};
}

Result<Handover> ReadHandover(const ServicePaths& paths) {
  NDP_TRY(const std::string text, os::HostFs().Read(paths.handover.string()));
  const std::size_t end = text.find('\n');
  const auto head = doc::ParseJson(std::string_view(text).substr(0, end));
  if (!head.ok() || end == std::string::npos) {
    return Error(Code::kInvalidArgument,
                 paths.handover.string() + " is damaged; remove it, and the pod writes it again");
  }
  Handover handover{.config = text.substr(end + 1)};
  for (const auto& entry : head->At("variables").entries()) {
    handover.variables[entry.key] = entry.value.Text();
  }
  if (const std::string error = head->TextAt("error"); !error.empty()) {
    handover.error = "the plugin's pod reports: " + error;
  }
  return handover;
}

}  // namespace ndp::app
