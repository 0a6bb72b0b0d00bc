// `ndp config`: checks a configuration file before it is used.
#include <fmt/format.h>

#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <string_view>

#include "base/path.h"
#include "base/text.h"
#include "cli/command.h"
#include "cli/control.h"
#include "config/load.h"
#include "config/mig_configs.h"
#include "doc/json.h"
#include "doc/yaml.h"
#include "status/config_diff.h"
#include "status/status_text.h"

namespace ndp::cli {
namespace {

constexpr std::size_t kLongestFile = 4 << 20;  // as for ReadConfigFile

// Standard input, or another pipe, such as <(helm template …).
Result<std::string> ReadPipe(std::FILE* pipe) {
  if (pipe == nullptr) return ErrnoError(errno, "open");
  std::string text(kLongestFile + 1, '\0');
  text.resize(std::fread(text.data(), 1, text.size(), pipe));
  std::fclose(pipe);
  if (text.size() > kLongestFile) {
    return Error(Code::kInvalidArgument, fmt::format("more than {} bytes", kLongestFile));
  }
  return text;
}

// If a plugin runs on this machine, it checks the file, because it knows its options and the GPUs.
// Otherwise only the file itself is checked.
Result<status::ConfigDiff> Validate(const std::string& kubelet_socket,
                                    const status::ControlRequest& request) {
  const auto answers = AskAll<status::ConfigDiff>(kubelet_socket, request);
  if (answers.ok()) return answers->front();
  if (answers.error().code() == Code::kInternal) return answers.error();
  NDP_TRY(const config::Loaded loaded,
          config::Load(
              {.flags = {{"config-file", {request.file}}},
               .read_file = [&](const std::string&) { return Result<std::string>(request.text); },
               .file_only = true}));
  status::ConfigDiff result{.warnings = loaded.warnings};
  if (const config::Mig& mig = loaded.settings.mig; !mig.layout.empty()) {
    const auto layout = config::LoadMigLayout(mig.layout, mig.config_file);
    if (layout.ok()) return result;
    // The plugin may have a file of layouts that this machine lacks.
    if (!mig.config_file.empty() && layout.error().code() != Code::kNotFound) return layout.error();
    result.warnings.push_back(layout.error().message());
  }
  return result;
}

void PrintWarnings(const status::ConfigDiff& diff) {
  if (diff.settings_from_pod) fmt::print(stderr, "note: {}\n", status::kSettingsFromPod);
  for (const std::string& each : diff.warnings)
    fmt::print(stderr, "warning: {}\n", Printable(each));
}

}  // namespace

int RunConfig(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(name, "Checks a configuration file before it is used.");
  arguments.Examples({{"ndp config validate new.yaml", "check the file; needs no GPU"},
                      {"ndp config diff new.yaml", "what it would change on this node"}});
  arguments.RequireSubCommand();
  std::string kubelet_socket;
  AddSocketOption(arguments, kubelet_socket);
  std::string file;
  const std::string file_help = "configuration file, or - for standard input";
  bool strict = false;
  std::string output;
  Arguments validate = arguments.SubCommand(
      "validate", "check a file; if the plugin runs here, also against its GPUs");
  validate.Required("FILE", file, file_help);
  validate.Flag("--strict", strict, "fail because of warnings too");
  Arguments diff = arguments.SubCommand("diff", "show what a file would change on this node");
  diff.Required("FILE", file, file_help);
  diff.Option("-o,--output", output, "format [text]", {"text", "json"});
  if (const auto status = arguments.Parse(args)) return *status;

  const bool standard_input = file == "-";
  const std::string path = standard_input ? "/dev/stdin" : AbsoluteFrom(file);
  std::error_code ignored;
  auto text = standard_input                            ? ReadPipe(stdin)
              : std::filesystem::is_fifo(path, ignored) ? ReadPipe(std::fopen(path.c_str(), "re"))
                                                        : config::ReadConfigFile(path);
  if (!text.ok()) return Fail(name, std::move(text).error().WithContext("configuration file"));
  const status::ControlRequest request{
      .command = status::ControlRequest::Command::kDiff, .file = path, .text = doc::ToUtf8(*text)};
  if (validate.chosen()) {
    const auto result = Validate(kubelet_socket, request);
    if (!result.ok()) return Fail(name, result.error());
    PrintWarnings(*result);
    if (strict && !result->warnings.empty()) {
      return Fail(name, Error(Code::kInvalidArgument, "refused because of warnings (--strict)"));
    }
    if (result->blocks) {
      return Fail(name, Error(Code::kInvalidArgument,
                              "devices of this node would be Unhealthy; the warnings say why"));
    }
    fmt::print("{}: valid{}\n", Printable(file),
               result->resources ? " for the GPUs of this node" : "");
    return kOk;
  }
  // JSON is passed on, with the keys of a newer release.
  const auto answers = AskAllForJson(kubelet_socket, request);
  if (!answers.ok()) return Fail(name, answers.error());
  if (output == "json") {
    std::puts(doc::ToJson(answers->front(), 2).c_str());
  } else {
    const auto changes = status::ReadAnswer<status::ConfigDiff>(answers->front());
    PrintWarnings(changes);
    std::fputs(status::ConfigDiffText(changes).c_str(), stdout);
  }
  return kOk;
}

}  // namespace ndp::cli
