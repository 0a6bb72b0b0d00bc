#include "app/run.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <fmt/ranges.h>
#include <sys/auxv.h>
#include <unistd.h>

#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>

#include "app/app.h"
#include "app/handover.h"
#include "app/handover_writer.h"
#include "app/service.h"
#include "app/service_relay.h"
#include "base/log.h"
#include "base/text.h"
#include "config/choice.h"
#include "os/directory_watcher.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "os/memory.h"
#include "os/process.h"
#include "report/json.h"
#include "rpc/grpc_runtime.h"
#include "store/file.h"

namespace ndp::app {
namespace {

// About thirty for the program, ten for each resource, and some to spare.
constexpr std::uint64_t kMinFiles = 64;
// `ndp-kube agent` asks the API server before it makes the configuration file.
constexpr Duration kAgentPatience = std::chrono::seconds(10);

// "mig-strategy=mixed pass-device-specs=true"
std::string ChangedSettings(const config::Loaded& loaded) {
  std::vector<std::string> texts;
  for (const auto& [name, value] : config::NotDefault(loaded)) {
    texts.push_back(fmt::format("{}={}", name, value));
  }
  return fmt::format("{}", fmt::join(texts, " "));
}

// So that the kubelet does not restart a plugin that waits. Null if the address cannot be used,
// which App reports later.
std::unique_ptr<status::HttpServer> AnswerProbes(os::EventLoop& loop,
                                                 const config::Settings& settings) {
  const config::ListenAddress& at = settings.web.listen_address;
  if (at.off()) return nullptr;
  const auto page = [files = settings.manager] {
    std::string why = config::kAgentHasNotChosen;
    if (!files.config_file_srcdir.empty() && !config::ChooseConfig(files, "").ok()) {
      why += fmt::format(". If the node lacks the label {}, set it, because no file is the default",
                         files.node_label);
    }
    return report::NodeReport{.summary = why};
  };
  auto server = status::HttpServer::Open(
      loop, at,
      {.live = [](const std::function<void()>& done) { done(); },
       .ready = [] { return Status(Error(Code::kUnavailable, config::kAgentHasNotChosen)); },
       .metrics = [] { return std::string(); },
       .status = [page] { return report::ToJson(page()); },
       .page = page});
  return server.ok() ? *std::move(server) : nullptr;
}

// Waits until the agent has made the file, or for a while if there is another one to start with.
// False: the program must end.
bool AwaitFile(os::EventLoop& loop, const config::Settings& settings) {
  const std::filesystem::path file = settings.common.config_file;
  const std::optional<os::FileLock> starting = LockAsStarting(settings);
  bool expired = false;
  bool ended = false;
  std::vector<os::EventLoop::Handle> handles;
  handles.push_back(loop.After(kAgentPatience, [&] { expired = true; }));
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
    handles.push_back(loop.OnSignal(signal, [&] { ended = true; }));
  }
  os::DirectoryWatcher directories(loop);
  const auto watch =
      directories.Watch(file.parent_path(), [](os::DirectoryChange, std::string_view) {});
  std::unique_ptr<status::HttpServer> probes;
  while (!ended && !os::Identify(file).ok()) {
    if (expired) {
      store::Recover(settings.plugin.socket_dir);
      if (os::Identify(config::SavedFile(settings)).ok() ||
          os::Identify(config::AgentDefaultFile(settings)).ok() ||
          os::Identify(config::OnlyConfigLink(settings)).ok())
        break;
      if (probes == nullptr) probes = AnswerProbes(loop, settings);
    }
    loop.RunOnce();
  }
  return !ended;
}

// Replaces the program with a new start of itself, so that a container does not count a restart.
// Returns only if that fails.
void StartAgain() {
  const os::HostFs self("/proc/self");
  std::string words = self.Read("/cmdline").value_or("");
  if (!words.ends_with('\0')) return;
  std::vector<char*> argv;
  for (std::size_t at = 0; at < words.size(); at = words.find('\0', at) + 1) {
    argv.push_back(&words[at]);
  }
  argv.push_back(nullptr);
  // The driver's descriptors would keep the GPUs open.
  for (const auto names = self.List("/fd").value_or({}); const std::string& name : names) {
    const int fd = static_cast<int>(ParseUnsigned(name).value_or(0));
    if (fd > STDERR_FILENO) fcntl(fd, F_SETFD, FD_CLOEXEC);
  }
  // NOLINTNEXTLINE(performance-no-int-to-ptr): the kernel gives the address as a number
  execv(reinterpret_cast<const char*>(getauxval(AT_EXECFN)), argv.data());
  log::Error(ErrnoError(errno, "start the program again").message());
}

// Threads may hang in the driver for ever. So do not wait for them, and do not run destructors: the
// threads may still use the objects.
[[noreturn]] void EndProgram(int code) {
  std::fflush(nullptr);
  if (code == kStartAgain) StartAgain();
  ::_exit(code == kStartAgain ? EXIT_FAILURE : code);
}

// Starts the app with this configuration, or else the last accepted one. `run` runs the loop.
Error RunApp(os::EventLoop& loop, const config::Inputs& inputs, Result<config::Loaded> loaded,
             const std::string& version, const std::function<Status(App&)>& run) {
  if (!loaded) loaded = config::LoadSaved(inputs, loaded.error());
  if (!loaded) {
    auto doubtful = config::LoadDespiteMistakes(inputs);
    if (!doubtful) return loaded.error();
    loaded = std::move(doubtful);
  }
  log::Init(loaded->settings.log);
  log::Info("starting", {{"version", version}, {"settings", ChangedSettings(*loaded)}});

  const std::jthread grpc_start = rpc::StartGrpc();
  const SystemClock clock;
  App app(*std::move(loaded), {.loop = loop, .clock = clock, .inputs = inputs, .version = version});
  app.Start();
  const os::EventLoop::Handle give_back =
      loop.After(std::chrono::seconds(1), [] { os::TrimHeap(); });
  if (const Status ran = run(app); !ran.ok()) {
    log::Error(ran.error().message());
    app.Stop(EXIT_FAILURE);
  }
  EndProgram(app.exit_code());
}

}  // namespace

Error RunDevicePlugin(const config::Inputs& inputs, const std::string& version) {
  if (const Status files = os::RaiseFileLimit(kMinFiles); !files.ok()) return files.error();
  auto loop = os::EventLoop::Create();
  if (!loop) return loop.error();
  const os::EventLoop::Handle orphans = os::ReapOrphans(**loop);
  auto loaded = config::Load(inputs);
  if (!loaded && config::IsMissing(loaded.error())) {
    NDP_TRY(const config::Loaded plain, config::LoadWithoutFile(inputs));
    const std::string& file = plain.settings.common.config_file;
    if (config::IsFromAgent(plain.settings) && !os::Identify(file).ok()) {
      log::Init(plain.settings.log);
      log::Info("waiting for `ndp-kube agent` to choose the configuration", {{"file", file}});
      if (!AwaitFile(**loop, plain.settings)) ::_exit(EXIT_SUCCESS);
      loaded = config::Load(inputs);
    }
  }
  ServicePaths service;
  if (const auto known = loaded.ok() ? loaded : config::LoadWithoutFile(inputs); known.ok()) {
    service = {.plugins = known->settings.plugin.socket_dir};
    if (instances::ServiceRuns(service.plugins)) {
      log::Init(known->settings.log);
      EndProgram(RunServiceRelay(**loop, inputs, known->settings));
    }
    store::Recover(known->settings.plugin.socket_dir);
  }
  return RunApp(**loop, inputs, std::move(loaded), version, [&](App& app) {
    // The service reads our settings as soon as we have stopped.
    HandoverWriter handover(**loop, app.directories(), inputs, service, [&](bool handed) {
      app.SetHandoverTrouble(handover.trouble());
      if (handed && instances::ServiceRuns(service.plugins)) app.StartAgain();
    });
    handover.Sync();
    (*loop)->Run();
    return Status();
  });
}

Error RunService(const config::Inputs& inputs, const std::string& version) {
  NDP_TRY(os::RaiseFileLimit(kMinFiles));
  NDP_TRY(const auto loop, os::EventLoop::Create());
  const os::EventLoop::Handle orphans = os::ReapOrphans(*loop);
  NDP_TRY(const config::Loaded plain, config::LoadWithoutFile(inputs));
  log::Init(plain.settings.log);
  HostService service(*loop, inputs, {.plugins = plain.settings.plugin.socket_dir});
  NDP_TRY(const bool taken, service.TakeNode());
  if (!taken) EndProgram(EXIT_SUCCESS);
  store::Recover(plain.settings.plugin.socket_dir);
  return RunApp(*loop, service.inputs(), config::Load(service.inputs()), version,
                [&service](App& app) { return service.Run(app); });
}

}  // namespace ndp::app
