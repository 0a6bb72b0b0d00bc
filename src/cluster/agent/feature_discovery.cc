// `gpu-feature-discovery`: gives the labels of this node to Node Feature Discovery, as a
// NodeFeature object or a file. With --agent-dir it gives them to `ndp-kube agent` instead.
#include <fmt/format.h>
#include <unistd.h>

#include <csignal>
#include <cstdio>
#include <filesystem>
#include <utility>

#include "agent/commands.h"
#include "agent/node_feature.h"
#include "agent/node_program.h"
#include "args/arguments.h"
#include "args/program.h"
#include "base/log.h"
#include "config/load.h"
#include "doc/json.h"
#include "driver/platform.h"
#include "driver/roots.h"
#include "inventory/selection.h"
#include "labels/labels.h"
#include "labels/without_nvml.h"
#include "nvml/query_worker.h"
#include "os/event_loop.h"
#include "os/file.h"
#include "os/file_watch.h"
#include "os/process.h"
#include "report/json.h"
#include "resources/build.h"

namespace ndp::agent {
namespace {

constexpr Duration kShortestInterval = std::chrono::seconds(1);
constexpr const char* kFileInstead =
    "; or set --use-node-feature-api=false, and Node Feature Discovery reads them from "
    "--output-file";

// The agent chooses the configuration, maybe only after our start.
bool FollowsAgent(const config::Settings& settings) {
  return config::IsFromAgent(settings) && !settings.gfd.oneshot;
}

// --use-node-feature-api=false still means a file, also in a pod that has an agent.
bool UsesApi(const config::Settings& settings) {
  return settings.gfd.use_node_feature_api && settings.cluster.agent_dir.empty();
}

// `first`: there is no earlier configuration to keep.
Result<config::Settings> LoadSettings(const config::Inputs& inputs, bool first) {
  NDP_TRY(const config::Loaded loaded,
          first ? config::LoadDespiteMistakes(inputs) : config::Load(inputs));
  config::Settings settings = loaded.settings;
  // A single run in the plugin's container must not replace the plugin's report.
  if (settings.gfd.oneshot) settings.cluster.agent_dir.clear();
  const Status place = NodeFeature::Check(settings.cluster);
  if (UsesApi(settings) && !place.ok()) {
    return Error(Code::kInvalidArgument, place.error().message() + kFileInstead);
  }
  log::Init(settings.log);
  for (const std::string& warning : loaded.warnings) log::Warning(warning);
  if (!loaded.file_error.empty())
    log::Warning("the configuration has a mistake", {{"error", loaded.file_error}});
  return settings;
}

Result<inventory::MachineState> ReadMachine(const config::Common& common) {
  if (common.device_discovery_strategy == config::DiscoveryStrategy::kVfio) {
    return labels::ReadVfioGpus(os::HostFs(common.host_root));
  }
  NDP_TRY(driver::OneScan scan, driver::ScanOnce(common));
  return std::move(scan.machine);
}

// Everything but the driver calls happens on the loop.
class FeatureDiscovery {
 public:
  FeatureDiscovery(os::EventLoop& loop, const config::Inputs& inputs, config::Settings settings)
      : loop_(loop), inputs_(inputs), settings_(std::move(settings)) {}

  void Start() {
    for (const int signal : {SIGINT, SIGQUIT, SIGTERM}) {
      signals_.push_back(loop_.OnSignal(signal, [this] { loop_.Stop(); }));
    }
    signals_.push_back(loop_.OnSignal(SIGHUP, [this] { Reload(); }));
    if (!FollowsAgent(settings_)) return Scan();
    const std::string& file = settings_.common.config_file;
    config_watch_.emplace(
        loop_, directories_.emplace(loop_), file, [this] { Reload(); },
        [this] { return config::ReadText(settings_, inputs_); });
    if (os::Identify(file).ok()) return Reload();
    log::Info("waiting for `ndp-kube agent` to choose the configuration", {{"file", file}});
  }

  // After the loop has stopped. Labels that are not updated any more would become wrong.
  void RemoveFile() const {
    const config::Gfd& gfd = settings_.gfd;
    std::error_code ignored;
    if (gfd.oneshot || !gfd.sleep_interval || gfd.keep_output_file) return;
    if (std::filesystem::symlink_status(file_, ignored).type() !=
        std::filesystem::file_type::regular) {
      return;  // such as /dev/stdout
    }
    // In a rolling update the new instance may have written it.
    const auto now = os::Identify(file_);
    if (identity_ && now.ok() && *now == *identity_) std::filesystem::remove(file_, ignored);
  }

  const std::optional<Error>& error() const { return error_; }

 private:
  void Scan() {
    worker_.Run("driver", [this, common = settings_.common]() -> nvml::Queries::Done {
      return [this, machine = ReadMachine(common)]() mutable { OnScan(std::move(machine)); };
    });
  }

  void OnScan(Result<inventory::MachineState> machine) {
    if (machine.ok() && written_ && !machine->unreadable.empty()) {
      machine = Error(Code::kUnavailable, "a GPU cannot be read: " + machine->unreadable[0].reason);
    }
    if (!machine.ok() && !written_ && !settings_.common.fail_on_init_error) {
      log::Warning("no GPU labels yet", {{"error", machine.error().message()}});
      machine = inventory::MachineState();
    }
    const Status written = machine.ok() ? Write(*std::move(machine)) : Status(machine.error());
    if (!written.ok() && !written_) {
      error_ = written.error();
      return loop_.Stop();
    }
    // The driver may be being replaced. Pods that select this node by its labels should not notice.
    if (!written.ok()) {
      log::Warning("labels stay as they are", {{"error", written.error().message()}});
    }
    written_ = true;
    if (settings_.gfd.oneshot) {
      if (!UsesApi(settings_)) loop_.Stop();  // else Publish does
      return;
    }
    if (const auto interval = settings_.gfd.sleep_interval) {
      timer_ = loop_.After(std::max<Duration>(*interval, kShortestInterval), [this] { Scan(); });
    }
  }

  Status Write(inventory::MachineState machine) {
    for (inventory::Gpu& gpu : machine.gpus) {
      const unsigned first = first_indices_.emplace(gpu.uuid, gpu.index).first->second;
      if (first != gpu.index) gpu.first_index = first;
    }
    inventory::ApplySelection(settings_.devices, machine);
    NDP_TRY(const resources::Resources offered, resources::Build(settings_, machine, {}));
    labels::Labels labels =
        labels::NodeLabels(machine, settings_, offered, labels::ReadHostFacts(settings_));
    if (!settings_.gfd.no_timestamp) {
      labels["nvidia.com/gfd.timestamp"] = fmt::format(
          "{}",
          std::chrono::duration_cast<std::chrono::seconds>(started_.time_since_epoch()).count());
    }
    if (settings_.gfd.file_beside_api) {
      if (const Status written = WriteFile(labels); !written.ok()) {
        log::Warning("cannot write the labels to a file", {{"error", written.error().message()}});
      }
    }
    if (UsesApi(settings_)) return Publish(labels);
    if (settings_.gfd.use_node_feature_api) return GiveToAgent(std::move(labels));
    return WriteFile(labels);
  }

  Status WriteFile(const labels::Labels& labels) {
    std::string text;
    for (const auto& [name, value] : labels) text += fmt::format("{}={}\n", name, value);
    const std::string& file = settings_.gfd.output_file;
    if (file.empty()) {
      std::fputs(text.c_str(), stdout);
      std::fflush(stdout);
      return {};
    }
    NDP_TRY(os::WriteNamedFile(file, text));
    if (file != file_) RemoveFile();
    file_ = file;
    identity_.reset();
    if (const auto identity = os::Identify(file); identity.ok()) identity_ = *identity;
    if (std::exchange(text_, text) != text) {
      log::Info("labels written", {{"labels", labels.size()}, {"file", file}});
    }
    return {};
  }

  Status GiveToAgent(labels::Labels labels) const {
    report::NodeReport node;
    node.labels = std::move(labels);
    NDP_TRY(os::AtomicWriteFile(settings_.cluster.agent_dir + "/node.json",
                                doc::ToJson(report::ToNodeFile(node)) + "\n"));
    return {};
  }

  Status Publish(const labels::Labels& labels) {
    if (api_ == nullptr) {
      auto api = ConnectApi(loop_, clock_, settings_);
      if (!api.ok()) return Error(api.error().code(), api.error().message() + kFileInstead);
      api_ = *std::move(api);
      feature_.emplace(loop_, *api_, settings_.cluster, started_);
    }
    if (settings_.gfd.oneshot) {
      feature_->PublishOnce(labels, [this](const kube::ApiResponse& answer) {
        if (!answer.ok()) error_ = Error(Code::kUnavailable, answer.error);
        loop_.Stop();
      });
      return {};
    }
    feature_->Publish(labels);
    if (node_watch_ == nullptr) {
      node_watch_ = WatchNode(*api_, settings_.cluster.node_name,
                              [this](const doc::Value& node) { feature_->OnNode(node); });
    }
    return {};
  }

  void Reload() {
    auto settings = LoadSettings(inputs_, /*first=*/!written_);
    if (!settings.ok()) {
      return log::Error("invalid configuration; keeping the current one",
                        {{"error", settings.error().message()}});
    }
    settings_ = *std::move(settings);
    started_ = clock_.Wall();
    Scan();
  }

  os::EventLoop& loop_;
  const config::Inputs& inputs_;
  config::Settings settings_;
  const SystemClock clock_;
  WallTime started_ = clock_.Wall();
  nvml::QueryWorker worker_{loop_, clock_, {}, [this](const std::string&, bool hangs) {
                              if (!hangs) return Scan();
                              if (settings_.gfd.oneshot) {
                                error_ =
                                    Error(Code::kDeadlineExceeded, "the driver does not answer");
                                return loop_.Stop();
                              }
                              log::Warning("the driver does not answer; labels stay as they are");
                            }};
  std::vector<os::EventLoop::Handle> signals_;
  os::EventLoop::Handle timer_;
  std::optional<os::DirectoryWatcher> directories_;
  std::optional<os::FileWatch> config_watch_;
  bool written_ = false;  // at least once
  std::string text_;      // that was written last, to file_
  std::string file_;
  std::optional<os::FileIdentity> identity_;
  std::map<std::string, unsigned> first_indices_;  // by UUID; see inventory::Gpu::first_index
  std::unique_ptr<kube::ApiClient> api_;  // this and the next two: with the NodeFeature API
  std::optional<NodeFeature> feature_;
  std::unique_ptr<kube::ApiWatch> node_watch_;
  std::optional<Error> error_;
};

}  // namespace

int RunFeatureDiscovery(const std::string& name, const std::vector<std::string>& args) {
  const args::Parsed parsed =
      args::ParseCommandLine(config::Program::kFeatureDiscovery, name, args);
  if (parsed.exit) return *parsed.exit;
  const config::Inputs inputs{.program = config::Program::kFeatureDiscovery,
                              .flags = parsed.given,
                              .adjust = driver::FindRoots};
  config::Inputs at_start = inputs;
  if (const auto plain = config::LoadWithoutFile(inputs);
      plain.ok() && FollowsAgent(plain->settings))
    at_start.read_file = nullptr;
  auto settings = LoadSettings(at_start, /*first=*/true);
  if (!settings.ok()) {
    args::Fail(name, settings.error());
    return settings.error().code() == Code::kInvalidArgument ? args::kUsage : args::kFailed;
  }
  const auto loop = os::EventLoop::Create();
  if (!loop.ok()) return args::Fail(name, loop.error());
  const os::EventLoop::Handle orphans = os::ReapOrphans(**loop);
  FeatureDiscovery discovery(**loop, inputs, *std::move(settings));
  discovery.Start();
  (*loop)->Run();
  discovery.RemoveFile();
  const int status = discovery.error() ? args::Fail(name, *discovery.error()) : args::kOk;
  // A thread may hang in the driver for ever. So do not wait for it.
  std::fflush(nullptr);
  ::_exit(status);
}

}  // namespace ndp::agent
