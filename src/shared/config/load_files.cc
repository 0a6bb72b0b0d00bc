// The files that a configuration comes from: the named one, the agent's link, and the saved copy.
#include <fmt/format.h>

#include <filesystem>
#include <utility>

#include "base/path.h"
#include "config/choice.h"
#include "config/load.h"
#include "os/host_fs.h"

namespace ndp::config {

Result<std::string> ReadConfigFile(const std::string& path) {
  std::error_code ignored;
  const std::filesystem::file_type type = std::filesystem::status(path, ignored).type();
  // A pipe is read without waiting, so it could look like an empty configuration.
  if (type == std::filesystem::file_type::directory || type == std::filesystem::file_type::fifo) {
    const bool pipe = type == std::filesystem::file_type::fifo;
    return Error(Code::kInvalidArgument, fmt::format("{} is a {}: expected a YAML or JSON file",
                                                     path, pipe ? "pipe" : "directory"));
  }
  return os::HostFs().Read(path);
}

bool IsFromAgent(const Settings& settings) {
  const std::string& directory = settings.cluster.agent_dir;
  const std::filesystem::path file = AbsoluteFrom(settings.common.config_file);
  return !directory.empty() &&
         CleanPath(file.parent_path().string()) == CleanPath(AbsoluteFrom(directory));
}

Result<std::string> ReadText(const Settings& settings, const Inputs& inputs) {
  const std::string file = AbsoluteFrom(settings.common.config_file);
  if (!IsFromAgent(settings)) return inputs.read_file(file).Context("configuration file");
  // A link to the configuration that the node's label names, even if there is none.
  std::error_code error;
  const std::filesystem::path link = std::filesystem::read_symlink(file, error);
  const auto missing = [&file](const std::string& what, Code code = Code::kNotFound) {
    return Error(code, fmt::format("configuration file {}: {}", file, what));
  };
  // An agent that links the default is not slow. It may not read its node, which needs a person.
  if (error == std::errc::no_such_file_or_directory &&
      !os::HostFs().Exists(AbsoluteFrom(AgentDefaultFile(settings)))) {
    return missing(kAgentHasNotChosen, kAgentIsLate);
  }
  if (error) return missing("expected a link from `ndp-kube agent`; see its log");
  // The agent has fewer rights than we have. So it must not choose any other file of the host, or
  // write one itself: only the name counts if we know the directory.
  const std::string& directory = settings.manager.config_file_srcdir;
  const std::string name = link.filename().string();
  const bool none = link == "/dev/null";  // as NVIDIA's config-manager writes it
  if (none && !directory.empty() && ChooseConfig(settings.manager, "").value_or({}) != link) {
    return missing(
        "the link to /dev/null would turn the configuration off; that is accepted only if "
        "--fallback-strategies of this program leads to `empty`");
  }
  auto text = inputs.read_file(none                ? link.string()
                               : directory.empty() ? file
                                                   : directory + "/" + name);
  if (!text.ok() && text.error().code() == Code::kNotFound) {
    return missing(fmt::format(
        "the node's label or the default names the configuration \"{}\", which does not exist",
        name));
  }
  return std::move(text).Context("configuration file");
}

std::string SavedFile(const Settings& settings) {
  return settings.plugin.socket_dir + "/.ndp-config";
}

std::string AgentDefaultFile(const Settings& settings) {
  return settings.cluster.agent_dir + "/default.yaml";
}

Result<Loaded> LoadSaved(Inputs inputs, const Error& why) {
  // Wrong flags and variables are always errors.
  NDP_TRY(const Loaded plain, LoadWithoutFile(inputs));
  const std::string& file = plain.settings.common.config_file;
  if (file.empty()) return why;

  const bool awaits_agent = why.code() == kAgentIsLate;
  inputs.flags["config-file"] = {SavedFile(plain.settings)};  // so that errors name this file
  auto saved = Load(inputs);
  if (!saved && IsMissing(saved.error()) && IsFromAgent(plain.settings)) {
    inputs.flags["config-file"] = {awaits_agent ? OnlyConfigLink(plain.settings)
                                                : AgentDefaultFile(plain.settings)};
    saved = Load(inputs);
  }
  if (!saved && IsMissing(saved.error())) return why;
  if (!saved) {
    return Error(why.code(), fmt::format("{}; the last accepted configuration: {}", why.message(),
                                         saved.error().message()));
  }
  saved->file_error = why.message();
  saved->awaits_agent = awaits_agent;
  saved->settings.common.config_file = file;
  saved->origins["config-file"] = plain.origins.at("config-file");
  return saved;
}

}  // namespace ndp::config
