#include "agent/dra_agent.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "kube/api_task.h"
#include "os/host_fs.h"

namespace ndp::agent {
namespace {

// An API server that has just started refuses for a moment. That must not change the node's API.
constexpr int kRefusalsOfACheck = 3;
// After SIGTERM. The plugin gets the signal too, and in an upgrade first ends its calls.
constexpr Duration kShortestFinish = std::chrono::seconds(2);
constexpr Duration kLongestFinish = std::chrono::seconds(30);
// A restart of the API server is noticed sooner, by the watch of the slices.
constexpr Duration kUpgradePoll = std::chrono::minutes(5);

}  // namespace

DraAgent::DraAgent(NodeProgram& program, os::DirectoryWatcher& directories,
                   std::function<void()> on_warning)
    : program_(program),
      directories_(directories),
      file_(
          program.loop,
          std::filesystem::absolute(program.settings.cluster.agent_dir) / report::DraCluster::kFile,
          "cannot tell the plugin which DRA features the cluster has"),
      pool_{.node_name = program.settings.cluster.node_name,
            .writer = FormatWallTime(program.clock.Wall())},
      cluster_{.node_name = pool_.node_name} {
  if (!program.settings.cluster.dra) {
    cluster_.problem = "the agent runs without --dra; set the chart's value dra.enabled";
    return;
  }
  claims_.emplace(program, directories, std::move(on_warning));
  program.finish = [this] { Finish(); };
}

void DraAgent::OnNodeStatus(const doc::Value& status) {
  cluster_.kubelet_version = status.At("nodeInfo").TextAt("kubeletVersion");
  cluster_.container_runtime_version = status.At("nodeInfo").TextAt("containerRuntimeVersion");
}

void DraAgent::OnNode(const doc::Value& metadata) {
  const bool is_first = std::exchange(pool_.node_uid, metadata.TextAt("uid")).empty();
  cluster_.api = metadata.At("labels").TextAt(report::kApiLabel);
  if (claims_ && is_first && !pool_.node_uid.empty()) CheckVersion();
  if (slices_) slices_->SetNodeUid(pool_.node_uid);
  if (claims_ || !cluster_.api.empty() || os::HostFs().Exists(file_.path().string())) WriteFile();
}

void DraAgent::OnPluginLife(PluginLife life) {
  plugin_ = life;
  if (slices_) slices_->SetPluginLife(life);
}

std::vector<FaultEvent> DraAgent::Warnings() const {
  return claims_ ? claims_->warnings() : std::vector<FaultEvent>();
}

void DraAgent::LookForUpgrade() {
  if (checking_ || finishing_) return;
  program_.api.Send({.path = "/version"}, [this](const kube::ApiResponse& version) {
    const std::string now = version.body.TextAt("gitVersion");
    if (checking_ || !version.ok() || now == cluster_.server_version) return;
    log::Info("the API server has another version", {{"version", now}});
    checking_ = true;
    CheckVersion();
  });
}

void DraAgent::CheckVersion() {
  program_.api.Send({.path = "/version"}, [this](const kube::ApiResponse& version) {
    if (!version.ok()) return OnRefused("cannot read the version of the API server", version);
    cluster_.server_version = version.body.TextAt("gitVersion");
    CheckList();
  });
}

void DraAgent::CheckList() {
  program_.api.Send({.path = SlicesPath(pool_.node_name), .metadata_only = true},
                    [this](const kube::ApiResponse& list) {
                      if (list.ok()) return CheckWrite();
                      OnRefused(list.status == 404 ? "the API server has no resource.k8s.io/v1, "
                                                     "which needs Kubernetes 1.34 or later"
                                                   : "the agent cannot list ResourceSlices",
                                list);
                    });
}

// It also shows whether the server drops taints, before a fault depends on one.
void DraAgent::CheckWrite() {
  program_.api.Send(TrialSlice(pool_), [this](const kube::ApiResponse& slice) {
    if (!slice.ok()) return OnRefused("the agent cannot create ResourceSlices", slice);
    cluster_.drops_taints =
        std::ranges::none_of(slice.body.At("spec").At("devices").items(), IsBlocked);
    cluster_.drops_shares =
        std::ranges::none_of(slice.body.At("spec").At("devices").items(), IsShared);
    if (slices_) slices_->SetDropsTaints(cluster_.drops_taints);
    CheckClaims();
  });
}

void DraAgent::CheckClaims() {
  if (!claims_) return;
  claims_->CheckRights(cluster_.server_version, [this](const kube::ApiResponse& answer) {
    if (!answer.ok()) return OnRefused("the agent cannot read ResourceClaims", answer);
    if (finishing_) return;
    cluster_.usable = true;
    cluster_.problem.clear();
    checking_ = false;
    refusals_ = 0;
    if (!slices_) {
      slices_.emplace(program_, directories_, pool_, cluster_.drops_taints, plugin_,
                      SlicePublisher::Callbacks{.changed = [this] { WriteFile(); },
                                                .reconnected = [this] { LookForUpgrade(); }});
      upgrade_poll_ = program_.loop.Every(kUpgradePoll, [this] { LookForUpgrade(); });
    }
    WriteFile();
  });
}

void DraAgent::OnRefused(std::string_view step, const kube::ApiResponse& answer) {
  const std::string error = fmt::format("{}: {}", step, answer.error);
  if (std::exchange(last_error_, error) != error)
    log::Warning("cannot use DRA; trying again", {{"error", error}});
  refusals_ = kube::IsRefused(answer) ? refusals_ + 1 : 0;
  // A node that has served DRA keeps it, also if the checks after an upgrade fail.
  if (refusals_ >= kRefusalsOfACheck && !cluster_.usable) {
    cluster_.problem = error;
    WriteFile();
  }
  // The plugin waits for the first result. After that, only a person can change it.
  const Duration pause = backoff_.Next();
  retry_ = program_.loop.After(
      cluster_.problem.empty() ? std::min<Duration>(pause, std::chrono::seconds(10)) : pause,
      [this] { CheckVersion(); });
}

void DraAgent::WriteFile() {
  if (!cluster_.usable && cluster_.problem.empty()) return;  // not known yet
  if (slices_) {
    cluster_.drops_taints = slices_->drops_taints();
    cluster_.drops_shares = cluster_.drops_shares || slices_->drops_shares();
    cluster_.published = slices_->published();
    cluster_.publish_problem = slices_->problem();
  }
  file_.Write(report::DraFileText(cluster_));
}

// The slices stay for the next pod. If none comes, the kubelet deletes them.
void DraAgent::Finish() {
  finishing_ = true;
  slices_.reset();
  finish_ =
      program_.loop.Every(std::chrono::milliseconds(100), [this, start = program_.clock.Now()] {
        const bool is_needed = claims_ && claims_->HasOpenQuestions();
        if (program_.clock.Now() - start >= (is_needed ? kLongestFinish : kShortestFinish))
          program_.loop.Stop();
      });
}

}  // namespace ndp::agent
