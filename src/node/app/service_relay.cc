#include "app/service_relay.h"

#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <tuple>
#include <utility>

#include "apis/api_gate.h"
#include "app/app.h"
#include "app/handover.h"
#include "app/handover_writer.h"
#include "base/log.h"
#include "draplugin/agent_link.h"
#include "instances/instances.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "report/dra_files.h"
#include "report/plugin_state.h"
#include "status/http_server.h"
#include "store/file.h"

namespace ndp::app {
namespace {

// The end of a lock causes no event.
constexpr Duration kRelayTick = std::chrono::milliseconds(500);
// A restart of the service usually takes less time.
constexpr int kTicksUntilTakeover = 6;
// An agent that has not written dra-cluster.json by then has nothing to say about DRA.
constexpr Duration kAgentSilence = std::chrono::seconds(30);

constexpr std::string_view kNodeFile = "node.json";
constexpr std::string_view kFromService[] = {report::PluginState::kFile, kNodeFile,
                                             report::DraSlices::kFile, report::DraAsked::kFile};
constexpr std::string_view kFromAgent[] = {report::DraCluster::kFile, report::DraAnswers::kFile};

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
    // Only a change of its source makes us copy a file. Otherwise two pods would never stop.
    const auto of_service =
        directories_.Watch(paths_.agent, [this](os::DirectoryChange change, std::string_view name) {
          Relay(kFromService, name, paths_.agent, agent_);
          if (change == os::DirectoryChange::kVanished)
            Relay(kFromAgent, name, agent_, paths_.agent);
        });
    const auto of_agent =
        agent_.empty()
            ? nullptr
            : directories_.Watch(agent_, [this](os::DirectoryChange, std::string_view name) {
                Relay(kFromAgent, name, agent_, paths_.agent);
              });
    handles.push_back(loop_.After(kAgentSilence, [this] { EndWordOfEarlierAgent(); }));
    handover_.Sync();
    RelayAll();
    while (!exit_code_) loop_.RunOnce();
    return *exit_code_;
  }

 private:
  void Tick() {
    if (exit_code_) return;
    ticks_alone_ = instances::ServiceRuns(paths_.plugins) ? 0 : ticks_alone_ + 1;
    if (ticks_alone_ >= kTicksUntilTakeover) {
      log::Info("ndp.service has exited; this instance advertises the GPUs now");
      exit_code_ = kStartAgain;
      return;
    }
    if (!error_.empty()) RelayAll();
    // For the agent we stand for the service, as soon as that has reported.
    if (!error_.empty()) {
      agent_lock_.reset();
    } else if (!agent_lock_ && !agent_.empty() && ticks_alone_ == 0 &&
               os::Identify(paths_.agent / kNodeFile).ok()) {
      if (auto lock = os::FileLock::OfDirectory(agent_); lock.ok()) agent_lock_ = *std::move(lock);
    }
    if (agent_lock_ || !error_.empty()) starting_lock_.reset();
    // Not at the start: /readyz must tell whether the service has accepted our settings.
    if (web_ == nullptr && !settings_.web.listen_address.off()) OpenWeb();
  }

  void RelayAll() {
    error_.clear();
    Relay(kFromService, "", paths_.agent, agent_);
    Relay(kFromAgent, "", agent_, paths_.agent);
    logged_error_ = error_;
  }

  // Copies the one of `files` that has changed; all if `changed` is empty.
  void Relay(std::span<const std::string_view> files, std::string_view changed,
             const std::filesystem::path& from, const std::filesystem::path& to) {
    for (const std::string_view name : files) {
      if (agent_.empty() || (!changed.empty() && changed != name)) continue;
      const auto text =
          name == kNodeFile ? os::HostFs(from).Read(name) : draplugin::ReadAgentFile(from / name);
      if (!text.ok()) continue;
      const auto written = name == report::DraCluster::kFile
                               ? cluster_file_.Write(*text)
                               : os::AtomicWriteFile(to / name, *text);
      if (written.ok()) continue;
      error_ = written.error().message();
      if (std::exchange(logged_error_, error_) != error_) {
        log::Warning("cannot relay for ndp.service", {{"error", error_}});
      }
    }
  }

  // The service keeps the last word over an upgrade and a reboot, so that it keeps its API. The
  // agent of a pod that is set up for DRA may only be waiting for the API server.
  void EndWordOfEarlierAgent() const {
    if (!agent_.empty() &&
        (apis::HasRegistry(settings_) || os::Identify(agent_ / report::DraCluster::kFile).ok())) {
      return;
    }
    const std::filesystem::path claims = paths_.plugins / store::RowOf(store::Id::kClaims).name;
    if (!os::Identify(cluster_file_.path()).ok() && !os::Identify(claims).ok()) return;
    // If this fails, the handover fails too, and says so.
    std::ignore = cluster_file_.Write(
        report::DraFileText(report::DraCluster{.problem = "the pod is not set up for DRA"}));
  }

  // Our own answer to /readyz. nullopt: the service answers.
  std::optional<Status> Readiness() const {
    if (handover_.asks_runtime()) return Status(Error(Code::kUnavailable, "asking the runtime"));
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
  const store::File cluster_file_{store::Id::kPodCluster, {.plugins = paths_.plugins}};
  os::DirectoryWatcher directories_{loop_};
  HandoverWriter handover_{loop_, directories_, inputs_, paths_, nullptr};
  const std::filesystem::path agent_ = settings_.cluster.agent_dir;  // may be empty
  std::string error_;                                                // why a file is not relayed
  std::string logged_error_;
  int ticks_alone_ = 0;
  std::optional<os::FileLock> agent_lock_;  // see report/plugin_state.h
  std::optional<os::FileLock> starting_lock_ = LockAsStarting(settings_);
  std::unique_ptr<status::HttpServer> web_;
  std::optional<int> exit_code_;
};

}  // namespace

int RunServiceRelay(os::EventLoop& loop, const config::Inputs& inputs,
                    const config::Settings& settings) {
  log::Info(
      "ndp.service advertises the GPUs of this node; for its log, run `journalctl -u ndp` there");
  return ServiceRelay(loop, inputs, settings).Run();
}

}  // namespace ndp::app
