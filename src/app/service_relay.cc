#include "app/service_relay.h"

#include <csignal>
#include <cstdlib>
#include <memory>
#include <optional>
#include <utility>

#include "app/app.h"
#include "app/handover.h"
#include "app/handover_writer.h"
#include "base/log.h"
#include "instances/instances.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "status/http_server.h"

namespace ndp::app {
namespace {

// The end of a lock causes no event.
constexpr Duration kRelayTick = std::chrono::milliseconds(500);
// A restart of the service usually takes less time.
constexpr int kTicksUntilTakeover = 6;

class ServiceRelay {
 public:
  ServiceRelay(os::EventLoop& loop, const config::Inputs& inputs, const config::Settings& settings)
      : loop_(loop), inputs_(inputs), settings_(settings) {}

  int Run() {
    std::vector<os::EventLoop::Handle> handles;
    for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
      handles.push_back(loop_.OnSignal(signal, [this] { exit_code_ = EXIT_SUCCESS; }));
    }
    handles.push_back(loop_.Every(kRelayTick, [this] { Tick(); }));
    handles.push_back(loop_.OnSignal(SIGHUP, [this] { handover_.Sync(); }));
    const auto watch = directories_.Watch(
        paths_.agent, [this](os::DirectoryChange, std::string_view) { RelayNodeFile(); });
    handover_.Sync();
    RelayNodeFile();
    while (!exit_code_) loop_.RunOnce();
    return *exit_code_;
  }

 private:
  void Tick() {
    if (exit_code_) return;
    ticks_alone_ = os::IsLocked(paths_.lock) ? 0 : ticks_alone_ + 1;
    if (ticks_alone_ >= kTicksUntilTakeover) {
      log::Info("ndp.service has ended; this instance offers the GPUs now");
      exit_code_ = kStartAgain;
      return;
    }
    if (!error_.empty()) RelayNodeFile();
    // Not at the start: /readyz must tell whether the service has accepted our settings.
    if (web_ == nullptr && !settings_.web.listen_address.off()) OpenWeb();
  }

  void RelayNodeFile() {
    const Status copied = CopyNodeFile();
    const std::string error = copied.ok() ? "" : copied.error().message();
    if (std::exchange(error_, error) != error && !error.empty()) {
      log::Warning("cannot relay for ndp.service", {{"error", error}});
    }
  }

  Status CopyNodeFile() const {
    const auto text = os::HostFs(paths_.agent).Read("/node.json");
    if (!text.ok() || settings_.cluster.agent_dir.empty()) return {};
    NDP_TRY(os::AtomicWriteFile(settings_.cluster.agent_dir + "/node.json", *text));
    return {};
  }

  // Our own answer to /readyz. nullopt: the service answers.
  std::optional<Status> Readiness() const {
    if (!handover_.error().empty()) return Status(Error(Code::kUnavailable, handover_.error()));
    if (!error_.empty()) return Status(Error(Code::kUnavailable, error_));
    // The service waits for an older plugin, and a rollout ends that only when this pod is ready.
    if (!os::Identify(paths_.web).ok() &&
        instances::Instances(paths_.plugins).AnotherGpuPluginRuns()) {
      return Status();
    }
    return std::nullopt;
  }

  void OpenWeb() {
    auto web = status::HttpServer::Open(loop_, settings_.web.listen_address,
                                        {.live = [](const std::function<void()>& done) { done(); },
                                         .ready = [this] { return Readiness().value_or(Status()); },
                                         .upstream =
                                             [this](std::string_view path) {
                                               const bool own = path == "/livez" ||
                                                                (path == "/readyz" && Readiness());
                                               return own ? std::string() : paths_.web.string();
                                             }});
    if (web.ok()) {
      web_ = *std::move(web);
    } else {
      log::Error(web.error().message());
      exit_code_ = EXIT_FAILURE;
    }
  }

  os::EventLoop& loop_;
  const config::Inputs& inputs_;
  const config::Settings& settings_;
  const ServicePaths paths_{.plugins = settings_.plugin.socket_dir};
  os::DirectoryWatcher directories_{loop_};
  HandoverWriter handover_{loop_, directories_, inputs_, paths_, nullptr};
  std::string error_;  // why node.json is not relayed
  int ticks_alone_ = 0;
  std::unique_ptr<status::HttpServer> web_;
  std::optional<int> exit_code_;
};

}  // namespace

int RunServiceRelay(os::EventLoop& loop, const config::Inputs& inputs,
                    const config::Settings& settings) {
  log::Info("ndp.service offers the GPUs of this node; for its log, run `journalctl -u ndp` there");
  return ServiceRelay(loop, inputs, settings).Run();
}

}  // namespace ndp::app
