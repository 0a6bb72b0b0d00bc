#include "app/service_relay.h"

#include <csignal>
#include <cstdlib>
#include <map>
#include <memory>
#include <optional>
#include <utility>

#include "app/app.h"
#include "app/handover.h"
#include "base/log.h"
#include "instances/instances.h"
#include "os/file.h"
#include "os/file_watch.h"
#include "os/host_fs.h"
#include "report/mig_labels.h"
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
    handles.push_back(loop_.OnSignal(SIGHUP, [this] { Sync(); }));
    const auto watch =
        directories_.Watch(paths_.agent, [this](os::DirectoryChange, std::string_view name) {
          // This file changes often, and needs no new handover.
          if (!name.contains("node.json") || !CopyNodeFile().ok()) Sync();
        });
    std::optional<os::FileWatch> config_watch;
    if (const std::string& file = settings_.common.config_file; !file.empty()) {
      config_watch.emplace(
          loop_, directories_, file, [this] { Sync(); },
          [this] { return config::ReadText(settings_, inputs_); });
    }
    Sync();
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
    if (!error_.empty() || WriterHasEnded()) Sync();
    // Not at the start: /readyz must tell whether the service has accepted our settings.
    if (web_ == nullptr && !settings_.web.listen_address.off()) OpenWeb();
  }

  void Sync() {
    const Status handed = HandOver();
    const Status copied = CopyNodeFile();
    const Status& worst = handed.ok() ? copied : handed;
    const std::string error = worst.ok() ? "" : worst.error().message();
    if (std::exchange(error_, error) != error && !error.empty()) {
      log::Warning("cannot relay for ndp.service", {{"error", error}});
    }
  }

  // One pod at a time checks, replaces and locks the handover.
  Result<os::FileLock> TakeTurn() const { return os::FileLock::OfDirectory(paths_.directory); }

  bool WriterHasEnded() const {
    const auto turn = TakeTurn();
    return turn.ok() && !os::IsLocked(paths_.handover);
  }

  // During an upgrade there are two pods. The newer one replaces the file and keeps it locked. If
  // it ends, as in a rollback, the older one writes its settings again.
  Status HandOver() {
    NDP_TRY(const os::FileLock turn, TakeTurn());
    const bool replaced = written_ && os::Identify(paths_.handover).value_or({}) != *written_;
    if (replaced && os::IsLocked(paths_.handover)) return {};
    NDP_TRY(Mirror(maintenance::MigLabelsPath(settings_), paths_.agent / report::kMigLabelsFile));
    if (const auto now = config::Load(inputs_); now.ok()) {
      NDP_TRY(Mirror(now->settings.mig.config_file, paths_.mig_configs));
    }
    NDP_TRY(WriteHandover(inputs_, paths_));
    NDP_TRY(written_, os::Identify(paths_.handover));
    if (auto lock = os::FileLock::Acquire(paths_.handover); lock.ok()) {
      writer_lock_ = *std::move(lock);
    }
    return {};
  }

  // Keeps a copy of a file of the pod for the service. While it cannot be read, the last one stays.
  Status Mirror(const std::string& file, const std::filesystem::path& copy) {
    if (file.empty()) return {};
    const auto read = [file] { return config::ReadConfigFile(file); };
    mirrored_.try_emplace(file, loop_, directories_, file, [this] { Sync(); }, read);
    const auto text = read();
    if (!text.ok()) return {};
    NDP_TRY(os::AtomicWriteFile(copy, *text, {.mode = 0600, .sync = true}));
    return {};
  }

  Status CopyNodeFile() const {
    const auto text = os::HostFs(paths_.agent).Read("/node.json");
    if (!text.ok() || settings_.cluster.agent_dir.empty()) return {};
    NDP_TRY(os::AtomicWriteFile(settings_.cluster.agent_dir + "/node.json", *text));
    return {};
  }

  // Our own answer to /readyz. nullopt: the service answers.
  std::optional<Status> Readiness() const {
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
  std::map<std::string, os::FileWatch> mirrored_;
  std::optional<os::FileLock> writer_lock_;
  std::optional<os::FileIdentity> written_;  // our last handover; nullopt: replace any
  std::string error_;                        // of the last Sync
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
