#include "agent/monitor_pause.h"

#include <string>
#include <string_view>
#include <utility>

#include "agent/node_labeler.h"
#include "base/log.h"
#include "doc/json.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "report/json.h"
#include "report/monitor_labels.h"

namespace ndp::agent {
namespace {

// The end of the plugin causes no event.
constexpr Duration kPausePoll = std::chrono::seconds(1);
// The other agent of an upgrade ends our pause. It is usually gone soon. If it stays, the monitors
// must not restart again and again.
constexpr int kPausesPerRequest = 3;
constexpr Duration kPauseAgainAfter = std::chrono::seconds(5);

// A patch of the labels. It leaves the values of people and other programs alone.
doc::Value PauseChanges(const doc::Value& labels, bool paused) {
  doc::Value changes = doc::Value::Map();
  const char* from = paused ? "true" : report::kPausedForNdp;
  const char* to = paused ? report::kPausedForNdp : "true";
  for (const std::string_view name : report::kMonitorLabels) {
    if (labels.TextAt(name) == from) changes.Set(name, to);
  }
  if (paused && labels.Find(report::kPauseLabel) == nullptr) changes.Set(report::kPauseLabel, to);
  if (!paused && labels.TextAt(report::kPauseLabel) == from)
    changes.Set(report::kPauseLabel, doc::Value());
  return changes;
}

// Since when node.json asks for a pause. Not set if it does not, or if that is too long ago.
std::optional<WallTime> PauseRequestIn(const std::string& directory, WallTime now) {
  const auto json = doc::ParseJson(os::HostFs().Read(directory + "/node.json").value_or(""));
  const auto node = json.ok() ? report::FromJson(*json) : json.error();
  const Condition* request = node.ok() ? node->FindCondition(Reason::kMonitorsPaused) : nullptr;
  if (request == nullptr || !request->since) return std::nullopt;
  // The clock may have been set back.
  if (std::chrono::abs(now - *request->since) >= report::kLongestMonitorPause) return std::nullopt;
  return request->since;
}

}  // namespace

MonitorPause::MonitorPause(const NodeProgram& program)
    : program_(program),
      task_(program.loop, "the labels that pause monitoring are not changed",
            [this](kube::ApiClient::Done done) { Send(std::move(done)); }) {
  ReadRequest();
}

void MonitorPause::OnNode(const doc::Value& metadata) {
  // A later pause is that of the next pod.
  if (ending_ && !node_.is_null() && is_over()) return;
  node_ = metadata;
  task_.Start();
}

void MonitorPause::ReadRequest() {
  const config::Cluster& cluster = program_.settings.cluster;
  std::optional<WallTime> request;
  if (cluster.pause_monitors && !ending_)
    request = PauseRequestIn(cluster.agent_dir, program_.clock.Wall());
  poll_.Cancel();
  if (request) {
    poll_ = program_.loop.After(kPausePoll, [this] { ReadRequest(); });
    if (!os::IsLocked(cluster.agent_dir)) request.reset();  // see report/plugin_state.h
  }
  if (request == wanted_) return task_.Start();
  wanted_ = request;
  pauses_ = 0;
  next_pause_ = {};
  task_.Start();
  task_.RetryNow();
}

void MonitorPause::End() {
  ending_ = true;
  ReadRequest();
  task_.RetryNow();
}

bool MonitorPause::is_over() const {
  return !sending_ && PauseChanges(node_.At("labels"), /*paused=*/false).entries().empty();
}

void MonitorPause::Send(kube::ApiClient::Done done) {
  const bool may_pause = pauses_ < kPausesPerRequest && program_.clock.Now() >= next_pause_;
  if (node_.is_null() || (wanted_ && !may_pause)) return done({.status = 304});
  doc::Value changes = PauseChanges(node_.At("labels"), wanted_.has_value());
  if (changes.entries().empty()) return done({.status = 304});
  sending_ = true;
  program_.api.Send(NodeMetadataPatch(node_, doc::MapOf({{"labels", std::move(changes)}})),
                    [this, request = wanted_, seen = node_.TextAt("resourceVersion"),
                     done = std::move(done)](kube::ApiResponse answer) mutable {
                      sending_ = false;
                      if (answer.ok()) {
                        log::Info(request ? "monitoring is paused" : "monitoring may return");
                        if (request && request == wanted_) {
                          ++pauses_;
                          next_pause_ = program_.clock.Now() + kPauseAgainAfter;
                        }
                        // The watch may be behind.
                        if (node_.TextAt("resourceVersion") == seen)
                          node_ = answer.body.At("metadata");
                      }
                      // The node has changed. OnNode tries again.
                      if (answer.status == 409) answer = {.status = 304};
                      done(std::move(answer));
                    });
}

}  // namespace ndp::agent
