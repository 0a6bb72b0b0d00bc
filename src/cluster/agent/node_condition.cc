#include "agent/node_condition.h"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <utility>
#include <vector>

#include "base/log.h"
#include "base/one_line.h"
#include "kube/object.h"
#include "report/advice.h"

namespace ndp::agent {
namespace {

// The chart has the same list.
constexpr std::string_view kTakenTypes[] = {"Ready",       "MemoryPressure",     "DiskPressure",
                                            "PIDPressure", "NetworkUnavailable", kGpuHealthy};

Verdict VerdictIn(const doc::Value& condition) {
  return {condition.TextAt("status"), condition.TextAt("reason"), condition.TextAt("message")};
}

}  // namespace

Status CheckRepairType(std::string_view type) {
  const auto fits = [](unsigned char c) {
    return std::isalnum(c) != 0 || std::string_view("./_-").contains(static_cast<char>(c));
  };
  if (std::ranges::all_of(type, fits) && std::ranges::count(kTakenTypes, type) == 0) return {};
  return Error(Code::kInvalidArgument,
               fmt::format("--repair-condition: \"{}\" is not a free type of condition; expected "
                           "e.g. AcceleratedHardwareReady",
                           OneLine(type)));
}

NodeCondition::NodeCondition(const NodeProgram& program, std::string type,
                             std::function<void()> changed, Newest newest)
    : program_(program),
      type_(std::move(type)),
      mark_(type_ == kGpuHealthy ? "" : "ndp: "),
      changed_(std::move(changed)),
      newest_(std::move(newest)),
      turns_(program.loop, program.clock, "", std::chrono::minutes(1), [this] { task_.Start(); }),
      task_(program.loop, fmt::format("the node's condition {} is not set", type_),
            [this](kube::ApiClient::Done done) { Send(std::move(done)); }) {}

void NodeCondition::Set(const Verdict& verdict, bool insists) {
  wanted_ = Verdict{
      verdict.status, verdict.reason,
      mark_ + report::WithKubectlCommands(verdict.message, program_.settings.cluster.node_name)};
  insists_ = insists;
  task_.Start();
}

void NodeCondition::OnNode(const doc::Value& node) {
  const std::string uid = node.At("metadata").TextAt("uid");
  if (!node_uid_.empty() && node_uid_ != uid) {
    ++node_replaced_;
    sent_.reset();
  }
  node_uid_ = uid;
  seen_ = VerdictIn(Inspect(node));
  task_.Start();
}

const doc::Value& NodeCondition::Inspect(const doc::Value& node) {
  const doc::Value& present = kube::ItemWith(node.At("status").At("conditions"), "type", type_);
  const bool is_ours = present.is_null() || present.TextAt("message").starts_with(mark_);
  present_ = is_ours ? VerdictIn(present) : Verdict();
  present_.message.erase(0, mark_.size());
  if (is_ours == other_writer_since_.empty()) return present;
  other_writer_since_ = is_ours ? "" : FormatWallTime(program_.clock.Wall());
  if (!is_ours) {
    log::Warning("another program writes the node's condition; leaving it alone",
                 {{"type", type_}, {"reason", present.TextAt("reason")}});
  }
  program_.loop.Post(changed_);
  return present;
}

void NodeCondition::Send(kube::ApiClient::Done done) {
  if (!wanted_ || !other_writer_since_.empty()) return done({.status = 304});
  if (is_sent()) {
    const bool is_undone = seen_ && seen_ != wanted_ && (insists_ || seen_->status.empty());
    if (!is_undone || !turns_.TakeTurn()) return done({.status = 304});
    if (!seen_->status.empty() && IsOutdated(*wanted_)) return done({.status = 304});
  }
  // What the watch has seen so far is older than this request.
  seen_.reset();
  sent_.reset();
  kube::ReadAndChange(
      program_.api, "/api/v1/nodes/" + program_.settings.cluster.node_name,
      [this, verdict = *wanted_](const doc::Value& node) { return Change(node, verdict); },
      [this, verdict = *wanted_, replaced = node_replaced_,
       done = std::move(done)](kube::ApiResponse answer) mutable {
        if (answer.ok() && replaced == node_replaced_) sent_ = std::move(verdict);
        done(std::move(answer));
      });
}

bool NodeCondition::IsOutdated(const Verdict& verdict) const {
  const std::optional<Verdict> newest = newest_(verdict);
  return newest && newest->status != verdict.status;
}

std::optional<kube::ApiRequest> NodeCondition::Change(const doc::Value& node,
                                                      const Verdict& verdict) {
  // The node may be replaced before the watch has seen it.
  if (node_uid_.empty()) node_uid_ = node.At("metadata").TextAt("uid");
  const doc::Value& before = Inspect(node);
  if (VerdictIn(before) == verdict || !other_writer_since_.empty()) return std::nullopt;
  const std::string time = FormatWallTime(program_.clock.Wall());
  // Programs that repair nodes count from the last transition.
  const bool same_status = before.TextAt("status") == verdict.status;
  const doc::Value condition = doc::MapOf(
      {{"type", type_},
       {"status", verdict.status},
       {"reason", verdict.reason},
       {"message", verdict.message},
       {"lastHeartbeatTime", time},
       {"lastTransitionTime", same_status ? before.TextAt("lastTransitionTime") : time}});
  return kube::ApiRequest{
      .method = kube::ApiRequest::Method::kPatch,
      .path = fmt::format("/api/v1/nodes/{}/status", program_.settings.cluster.node_name),
      .body = doc::MapOf(
          {{"status", doc::MapOf({{"conditions", std::vector<doc::Value>(1, condition)}})}})};
}

}  // namespace ndp::agent
