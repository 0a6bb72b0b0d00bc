#include "app/end_claims.h"

#include <unistd.h>

#include <chrono>
#include <csignal>
#include <cstdlib>
#include <vector>

#include "base/log.h"
#include "base/metrics.h"
#include "draplugin/agent_link.h"
#include "draplugin/dra_plugin.h"
#include "holders/claim_store.h"
#include "instances/instances.h"
#include "os/file.h"
#include "os/part_context.h"
#include "os/process.h"
#include "rpc/grpc_runtime.h"
#include "store/file.h"

namespace ndp::app {

Error EndClaims(const config::Settings& settings, const std::string& until) {
  const auto has_come = [&until] { return !until.empty() && os::Identify(until).ok(); };
  if (has_come()) ::_exit(EXIT_SUCCESS);
  NDP_TRY(const auto loop, os::EventLoop::Create());
  const os::EventLoop::Handle orphans = os::ReapOrphans(*loop);
  log::Init(settings.log);
  log::Info("waiting until the GPU Operator is ready; pods with claims can terminate meanwhile",
            {{"file", until}});
  const std::string& directory = settings.plugin.socket_dir;
  store::Recover(directory);
  const std::jthread grpc_start = rpc::StartGrpc();

  const SystemClock clock;
  os::DirectoryWatcher directories(*loop);
  metrics::Registry metrics;
  const os::PartContext context{*loop, clock, directories, metrics, [] {}};
  instances::Instances instances(directory);
  holders::ClaimStore claims(context, settings);
  draplugin::AgentLink agent(context);
  draplugin::DraPlugin dra({context, settings, instances, claims, agent});
  claims.Start();

  std::vector<os::EventLoop::Handle> handles;
  for (const int signal : {SIGTERM, SIGINT, SIGQUIT}) {
    handles.push_back(loop->OnSignal(signal, [&loop] { loop->Stop(); }));
  }
  handles.push_back(loop->Every(std::chrono::seconds(1), [&] {
    if (has_come()) return loop->Stop();
    claims.Read();
    instances = instances::Instances(directory);
    // Without a driver to call, the kubelet deletes the slices, so that no new pod comes.
    const instances::DraPlugins others = instances.OtherDraPlugins(dra.socket());
    const bool is_needed =
        !claims.state().claims.empty() && !others.ndp_shown && others.other_driver.empty();
    dra.Follow({.listens = is_needed}, nullptr);
  }));
  loop->Run();
  dra.Stop();
  store::SyncAll(directory);
  ::_exit(until.empty() || has_come() ? EXIT_SUCCESS : EXIT_FAILURE);
}

}  // namespace ndp::app
