#include "agent/node_program.h"

#include <csignal>
#include <utility>

#include "args/arguments.h"
#include "args/program.h"
#include "base/log.h"
#include "config/load.h"
#include "os/memory.h"
#include "os/process.h"

namespace ndp::agent {

Result<std::unique_ptr<kube::ApiClient>> ConnectApi(os::EventLoop& loop, const Clock& clock,
                                                    const config::Settings& settings) {
  const std::string& kubeconfig = settings.cluster.kubeconfig;
  auto access = kubeconfig.empty() ? kube::AccessOfPod(config::ProcessEnv)
                                   : kube::AccessOfKubeconfig({.files = {kubeconfig}});
  if (!access.ok()) return access.error().WithContext("--kubeconfig");
  return std::make_unique<kube::ApiClient>(
      loop, clock, *std::move(access),
      kube::ApiClient::Limits{.per_second = settings.gfd.kube_api_qps,
                              .burst = settings.gfd.kube_api_burst});
}

std::unique_ptr<kube::ApiWatch> WatchNode(kube::ApiClient& api, const std::string& node,
                                          std::function<void(const doc::Value& metadata)> changed,
                                          std::function<void()> failed,
                                          std::function<void(const doc::Value& node)> whole) {
  const auto read = whole ? kube::ApiWatch::Read::kWholeObjects : kube::ApiWatch::Read::kMetadata;
  return std::make_unique<kube::ApiWatch>(
      api, "/api/v1/nodes?fieldSelector=metadata.name%3D" + node,
      [changed = std::move(changed), whole = std::move(whole)](kube::ApiWatch::Change change,
                                                               const doc::Value& object) {
        if (change != kube::ApiWatch::Change::kSet) return;
        if (whole) whole(object);
        changed(object.At("metadata"));
      },
      [failed = std::move(failed)](const std::string& error) {
        if (error.empty()) return log::Info("watching the node's labels again");
        log::Warning("cannot watch the node's labels; trying again", {{"error", error}});
        failed();
      },
      kube::ApiWatch::kLongestSilence, read);
}

int RunNodeProgram(config::Program program, const std::string& name,
                   const std::vector<std::string>& args,
                   const std::function<Result<std::shared_ptr<void>>(NodeProgram&)>& start) {
  const args::Parsed parsed = args::ParseCommandLine(program, name, args);
  if (parsed.exit) return *parsed.exit;
  const auto loaded = config::Load({.program = program, .flags = parsed.given});
  if (!loaded.ok()) {
    args::Fail(name, loaded.error());
    return args::kUsage;
  }
  log::Init(loaded->settings.log);
  for (const std::string& warning : loaded->warnings) log::Warning(warning);

  const auto loop = os::EventLoop::Create();
  if (!loop.ok()) return args::Fail(name, loop.error());
  const os::EventLoop::Handle orphans = os::ReapOrphans(**loop);
  const SystemClock clock;
  const auto api = ConnectApi(**loop, clock, loaded->settings);
  if (!api.ok()) return args::Fail(name, api.error());
  NodeProgram node{.settings = loaded->settings, .loop = **loop, .clock = clock, .api = **api};
  std::vector<os::EventLoop::Handle> signals;
  for (const int signal : {SIGINT, SIGQUIT, SIGTERM}) {
    signals.push_back(node.loop.OnSignal(signal, [&node] {
      if (!node.finish) return node.loop.Stop();
      std::exchange(node.finish, nullptr)();
    }));
  }
  const auto running = start(node);
  if (!running.ok()) return args::Fail(name, running.error());
  const os::EventLoop::Handle give_back =
      (*loop)->After(std::chrono::seconds(5), [] { os::TrimHeap(); });
  (*loop)->Run();
  return node.error ? args::Fail(name, *node.error) : args::kOk;
}

}  // namespace ndp::agent
