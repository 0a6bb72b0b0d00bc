// `config-manager`: points a link at the configuration that the node's label names, and tells the
// process that reads it.
#include <cerrno>
#include <csignal>
#include <filesystem>
#include <memory>
#include <string>
#include <utility>

#include "agent/commands.h"
#include "agent/node_config.h"
#include "agent/node_program.h"
#include "base/log.h"
#include "base/text.h"
#include "os/host_fs.h"

namespace ndp::agent {
namespace {

// For the API server, with --oneshot.
constexpr Duration kPatience = std::chrono::seconds(10);

// A process that does not run yet reads the new configuration when it starts.
void SendSignal(const config::ConfigManager& options) {
  const std::filesystem::path wanted = options.process_to_signal;
  const os::HostFs proc("/proc");
  for (const std::string& entry : proc.List("/").value_or({})) {
    const auto pid = ParseUnsigned(entry);
    if (!pid) continue;
    // argv[0] ends with a NUL.
    const std::string arguments = proc.Read(entry + "/cmdline").value_or("");
    if (std::filesystem::path(arguments.c_str()).filename() != wanted.filename()) continue;
    const bool sent = ::kill(static_cast<pid_t>(*pid), options.signal) == 0;
    log::Write(sent ? log::Level::kInfo : log::Level::kWarning,
               sent ? "signal sent" : "cannot send the signal",
               {{"process", options.process_to_signal},
                {"pid", *pid},
                {"signal", options.signal},
                {"error", sent ? "" : ErrnoError(errno, "kill").message()}});
  }
}

struct ConfigManager {
  explicit ConfigManager(NodeProgram& the_program)
      : program(the_program),
        config(program.loop, options, {.link = options.config_file_dst},
               [this](const Result<bool>& changed) { OnConfig(changed); }),
        watch(WatchNode(program.api, program.settings.cluster.node_name,
                        [this](const doc::Value& node) {
                          label = node.At("labels").TextAt(options.node_label);
                          config.SetLabel(label);
                        })) {
    if (!options.oneshot) return;
    limit = program.loop.After(kPatience, [this] { GoWithoutLabel("the label is not known"); });
  }

  void OnConfig(const Result<bool>& changed) {
    if (changed.ok() && *changed && options.send_signal) SendSignal(options);
    if (!options.oneshot) {
      if (changed.ok()) return;
      return log::Warning("cannot choose a configuration; keeping the current one",
                          {{"error", changed.error().message()}});
    }
    if (!changed.ok() && !std::exchange(label, "").empty()) {
      return GoWithoutLabel(changed.error().message());
    }
    if (!changed.ok()) program.error = changed.error();
    program.loop.Stop();
  }

  // With --oneshot, the plugin starts only after us. So a wrong label, or an API server that is
  // away, must not stop us. NVIDIA's program never waits for the label.
  void GoWithoutLabel(const std::string& why) {
    log::Warning("the configuration is that of nodes without the label", {{"error", why}});
    config.SetLabel("");
  }

  NodeProgram& program;
  const config::ConfigManager& options = program.settings.manager;
  std::string label;  // of the node
  NodeConfig config;
  std::unique_ptr<kube::ApiWatch> watch;
  os::EventLoop::Handle limit;
};

}  // namespace

int RunConfigManager(const std::string& name, const std::vector<std::string>& args) {
  return RunNodeProgram(config::Program::kConfigManager, name, args,
                        [](NodeProgram& program) -> Result<std::shared_ptr<void>> {
                          return std::make_shared<ConfigManager>(program);
                        });
}

}  // namespace ndp::agent
