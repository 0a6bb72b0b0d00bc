// `ndp config` for the values of ndp's Helm chart.
#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <optional>
#include <system_error>
#include <utility>

#include "base/one_line.h"
#include "cli/validate.h"
#include "config/choice.h"
#include "config/mig_configs.h"

namespace ndp::cli {
namespace {

constexpr char kNoSettings[] = "version: v1\n";

config::Inputs InputsOf(const config::ChartValues& values) {
  return {.program = values.has_plugin ? config::Program::kDevicePlugin
                                       : config::Program::kFeatureDiscovery,
          .env = [&values](const std::string& name) {
            const auto found = values.variables.find(name);
            return found == values.variables.end() ? std::nullopt : std::optional(found->second);
          }};
}

void ReplaceFirst(std::string& text, const std::string& part, const std::string& by) {
  if (const std::size_t at = text.find(part); at != text.npos) text.replace(at, part.size(), by);
}

// Load names variables and files, but the reader has written values.
std::string InTermsOfValues(std::string message, const config::ChartValues& values,
                            const std::string& path) {
  ReplaceFirst(message, "configuration file " + path + ": ", "");
  ReplaceFirst(message, "; ignored (refused by --strict-config)", "");
  for (const auto& [variable, place] : values.places) {
    if (message.starts_with(variable + ":")) ReplaceFirst(message, variable, place);
    ReplaceFirst(message, "environment " + variable + ":", place + ":");
  }
  return message;
}

// Returns warnings.
Result<std::vector<std::string>> CheckWithValues(const config::ChartValues& values,
                                                 const std::string& path, const std::string& text) {
  config::Inputs inputs = InputsOf(values);
  inputs.flags["config-file"] = {path};
  inputs.read_file = [&text](const std::string&) { return Result<std::string>(text); };
  NDP_TRY(config::Loaded loaded, config::Load(inputs));
  config::Mig& mig = loaded.settings.mig;
  // Only the cluster has these layouts.
  if (values.variables.contains("MIG_CONFIG_FILE") || !values.config_map.empty()) mig = {};
  if (values.places.contains("MIG_LAYOUT") && !mig.layout.empty() && mig.config_file.empty()) {
    NDP_TRY(config::LoadMigLayout(mig.layout, loaded.settings).Context("MIG_LAYOUT"));
  }
  NDP_TRY(std::vector<std::string> warnings, CheckForAnyNode(loaded));
  warnings.insert(warnings.begin(), loaded.warnings.begin(), loaded.warnings.end());
  return warnings;
}

// The name that the agent beside this process has linked, and the one for nodes without a label.
struct PresentFile {
  std::string linked, by_default;
};

std::optional<PresentFile> FindPresentFile() {
  const auto own = config::LoadWithoutFile({});
  if (!own.ok() || !config::IsFromAgent(own->settings)) return std::nullopt;
  std::error_code error;
  const auto link = std::filesystem::read_symlink(own->settings.common.config_file, error);
  if (error) return std::nullopt;
  return PresentFile{
      .linked = link.filename(),
      .by_default = config::ChooseConfig(own->settings.manager, "").value_or({}).filename()};
}

}  // namespace

Result<config::ChartValues> CheckValuesFile(const std::string& path, std::string_view text) {
  auto read = config::ReadChartValues(text);
  if (!read.ok()) return Error(Code::kInvalidArgument, OneLine(read.error().message()));
  config::ChartValues& values = *read;
  // A plugin would only warn of some wrong variables.
  config::Inputs strict = InputsOf(values);
  strict.flags["strict-config"] = {"true"};
  if (const auto loaded = config::LoadWithoutFile(strict); !loaded.ok()) {
    return Error(Code::kInvalidArgument, InTermsOfValues(loaded.error().message(), values, path));
  }
  const auto check = [&](const std::string& place, const std::string& file) -> Status {
    const auto warnings = CheckWithValues(values, path, file);
    if (!warnings.ok()) {
      return Error(Code::kInvalidArgument,
                   place + InTermsOfValues(warnings.error().message(), values, path));
    }
    for (const std::string& each : *warnings)
      values.warnings.push_back(place + InTermsOfValues(each, values, path));
    return {};
  };
  if (values.default_file.empty()) NDP_TRY(check("", kNoSettings));
  for (const auto& [name, file] : values.files) NDP_TRY(check(file.place + ": ", file.text));
  return read;
}

Result<ValuesForNode> ForThisNode(const std::string& path, const config::ChartValues& values) {
  if (!values.has_plugin) {
    return Error(Code::kInvalidArgument,
                 "devicePlugin.enabled is false, so this node would advertise no GPUs");
  }
  ValuesForNode node{.request = {.command = status::ControlRequest::Command::kDiffValues,
                                 .file = path,
                                 .text = values.config_map.empty() ? kNoSettings : "",
                                 .variables = values.variables}};
  if (values.files.empty()) return node;
  const std::optional<PresentFile> present = FindPresentFile();
  // A label that names the present default looks like no label.
  const bool by_label = present && present->linked != present->by_default;
  const std::string& name = by_label ? present->linked : values.default_file;
  if (by_label && !values.files.contains(name)) {
    return Error(Code::kInvalidArgument, fmt::format("config.map has no \"{}\", which this node's "
                                                     "label nvidia.com/device-plugin.config names",
                                                     OneLine(name)));
  }
  if (!name.empty()) node.request.text = values.files.at(name).text;
  const bool is_sure = present && present->linked == name;
  if (!is_sure || values.files.size() > 1) {
    node.note = fmt::format(
        "this node would use {}{}", name.empty() ? "no file" : "config.map." + name,
        is_sure ? "" : ", unless its label nvidia.com/device-plugin.config names another file");
  }
  return node;
}

}  // namespace ndp::cli
