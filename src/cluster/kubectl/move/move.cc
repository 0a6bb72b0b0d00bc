#include "kubectl/move/move.h"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <utility>

#include "args/program.h"
#include "base/duration.h"
#include "base/one_line.h"
#include "base/text.h"
#include "kubectl/fleet.h"
#include "kubectl/move/move_check.h"
#include "kubectl/move/move_step.h"
#include "kubectl/print.h"
#include "kubectl/quotas.h"
#include "report/dra_files.h"

namespace ndp::kubectl {
namespace {

using Kind = MoveAction::Kind;
using Each = std::function<void(const doc::Value&)>;

// The scheduler does not say what it has seen. Its watches are usually milliseconds behind.
constexpr Duration kSettleTime = std::chrono::seconds(2);
constexpr Duration kPoll = std::chrono::milliseconds(400);
constexpr char kResourceApi[] = "/apis/resource.k8s.io/v1";
constexpr std::string_view kMovePodFields =
    "{metadata: {name, namespace, uid, deletionTimestamp, annotations: {gpu-fraction, "
    "gpu-memory}}, "
    "status: {phase, startTime, "
    "nominatedNodeName, extendedResourceClaimStatus}, spec: {nodeName, schedulerName, "
    "containers: {image, env: {name, value}, resources}, "
    "initContainers: {restartPolicy, resources}}}";

std::string NodePath(const std::string& name) { return "/api/v1/nodes/" + UrlEscaped(name); }

// Only kUnavailable is worth another try.
Status StatusOf(const kube::ApiResponse& answer, std::string_view what) {
  if (answer.ok()) return {};
  const bool may_pass =
      answer.status < 400 || answer.status >= 500 || answer.status == 409 || answer.status == 429;
  return Error(may_pass ? Code::kUnavailable : Code::kInvalidArgument,
               fmt::format("cannot {}: {}", what, answer.error));
}

// A cluster before 1.34 has no such lists.
Status StatusOfDraList(const kube::ApiResponse& answer, std::string_view what) {
  return answer.status == 404 ? Status() : StatusOf(answer, what);
}

void Say(const std::string& node, const std::string& text) {
  fmt::print("{}: {}\n", node, Printable(text));
  std::fflush(stdout);
}

bool UserAgrees() {
  fmt::print(stderr, "Move anyway? [y/N] ");
  std::string line;
  for (int c = std::getchar(); c != EOF && c != '\n'; c = std::getchar()) {
    line += static_cast<char>(c);
  }
  return EqualsIgnoreCase(Trim(line), "y") || EqualsIgnoreCase(Trim(line), "yes");
}

volatile std::sig_atomic_t received_signal = 0;
void RecordSignal(int signal) { received_signal = signal; }

class Mover {
 public:
  Mover(ApiRoute& route, Cluster& cluster, const MoveOptions& options, Duration limit)
      : route_(route), cluster_(cluster), options_(options), limit_(limit) {}

  Result<int> Run() {
    NDP_TRY(const std::vector<std::string> names, ChooseNodes());
    NDP_TRY(options_.to == kDraApiName ? ReadSurroundings() : ReadClaims());
    std::set<std::string> blocked;
    bool warned = false;
    for (const std::string& name : names) {
      NDP_TRY(const MoveCheck check, CheckNode(name).Context(name));
      if (!check.obstacles.empty()) blocked.insert(name);
      warned = warned || (blocked.empty() && !check.warnings.empty());
    }
    if (!resources_.empty()) warned = WarnOfQuotas() || warned;
    if (options_.dry_run) return blocked.empty() ? args::kOk : args::kFailed;
    if (warned && !options_.yes && isatty(STDIN_FILENO) != 0 && !UserAgrees()) {
      return Error(Code::kUnavailable, "no node was moved");
    }
    for (auto name = names.begin(); name != names.end(); ++name) {
      const Status moved = blocked.contains(*name)
                               ? Error(Code::kUnavailable, "not moved; see what prevents the move")
                               : Move(*name);
      if (moved.ok()) continue;
      const std::vector<std::string> rest(name + 1, names.end());
      return Error(moved.error().code(),
                   fmt::format("{}: {}{}", *name, moved.error().message(),
                               rest.empty() ? "" : ". Not begun: " + FirstOf(rest)));
    }
    return args::kOk;
  }

 private:
  // Those whose move was interrupted come first: they may be cordoned.
  Result<std::vector<std::string>> ChooseNodes() {
    std::vector<std::string> names;
    std::ptrdiff_t moving = 0;
    const auto add = [&](const doc::Value& node) {
      const std::string name = node.At("metadata").TextAt("name");
      if (std::ranges::count(names, name) > 0) return;
      names.insert(IsMoving(node) ? names.begin() + moving++ : names.end(), name);
    };
    for (const std::string& name : options_.nodes) {
      const kube::ApiResponse node = cluster_.Get("a node", NodePath(name));
      NDP_TRY(StatusOf(node, "read the node " + name));
      add(node.body);
    }
    if (options_.selector.empty()) return names;
    // With DRA, a node may have neither a capacity nor labels that show its GPUs.
    std::set<std::string> with_slices;
    if (options_.to != kDraApiName) {
      NDP_TRY(ForEachSlice("&limit=500", [&with_slices](const doc::Value& slice) {
        with_slices.insert(slice.At("spec").TextAt("nodeName"));
      }));
    }
    NDP_TRY(ForEachNode(options_.selector, [&](const doc::Value& node) {
      const NodeGpus gpus(node);
      if (IsMoving(node) || gpus.has_gpus() || with_slices.contains(gpus.name)) add(node);
    }));
    // An interrupted move may have changed the label by which it had chosen its node.
    if (options_.selector.contains(report::kApiLabel)) {
      NDP_TRY(ForEachNode(report::kApiLabel, [&](const doc::Value& node) {
        if (MovingTo(node) == options_.to) add(node);
      }));
    }
    if (!names.empty()) return names;
    return Error(Code::kNotFound, NoMatchText(options_.selector));
  }

  Status ForEachNode(std::string_view selector, const Each& each) {
    return StatusOf(
        cluster_.ForEach("nodes", "/api/v1/nodes?limit=500&labelSelector=" + UrlEscaped(selector),
                         NodeFields(), each),
        "read the nodes");
  }

  // `more`: continues the query after the selector of the driver.
  Status ForEachSlice(const std::string& more, const Each& each) {
    return StatusOfDraList(
        cluster_.ForEach("resource slices",
                         fmt::format("{}/resourceslices?fieldSelector=spec.driver%3D{}{}",
                                     kResourceApi, report::kDraDriver, more),
                         "{metadata: {name}, spec: {nodeName}}", each),
        "read the ResourceSlices");
  }

  Status ReadSurroundings() {
    const kube::ApiResponse version =
        cluster_.Read({.what = "the version", .paths = {"/version"}}).front();
    NDP_TRY(StatusOf(version, "read the version of the API server"));
    around_.server_version = version.body.TextAt("gitVersion");
    bool preempts = false;
    const auto note = [&preempts](const doc::Value& each) {
      preempts = preempts || (!each.At("metadata").TextAt("name").starts_with("system-") &&
                              each.TextAt("preemptionPolicy") != "Never");
    };
    const kube::ApiResponse priorities =
        cluster_.ForEach("priority classes", "/apis/scheduling.k8s.io/v1/priorityclasses?limit=500",
                         "{metadata: {name}, preemptionPolicy}", note);
    if (priorities.ok()) around_.preempts = preempts;
    around_.has_kueue =
        cluster_.Read({.what = "an API group", .paths = {"/apis/kueue.x-k8s.io"}}).front().ok();
    around_.serves_v1beta1 =
        cluster_.Read({.what = "an API version", .paths = {"/apis/resource.k8s.io/v1beta1"}})
            .front()
            .ok();
    return StatusOfDraList(
        cluster_.ForEach(
            "device classes", fmt::format("{}/deviceclasses?limit=500", kResourceApi),
            "{metadata: {name, creationTimestamp}, spec}",
            [this](const doc::Value& each) { around_.device_classes.push_back(each); }),
        "read the DeviceClasses");
  }

  // Returns whether one has a gap. The command needs no right to read them.
  bool WarnOfQuotas() {
    const auto quotas = ReadQuotas(cluster_);
    if (!quotas.ok()) {
      Say("quotas", "not known: " + quotas.error().message());
      return false;
    }
    const auto gaps = QuotaGaps(*quotas, ClassesFor(resources_, around_.device_classes));
    for (const std::string& gap : gaps) Say("quotas", "warning: " + gap);
    return !gaps.empty();
  }

  Result<MoveCheck> CheckNode(const std::string& name) {
    const Result<MoveFacts> seen = Observe(name, /*settled=*/false);
    if (!seen.ok() && seen.error().code() == Code::kNotFound) return MoveCheck();
    if (!seen.ok()) return seen.error();
    const MoveFacts& facts = *seen;
    around_.now = SystemClock().Wall();
    const bool is_there = NextMoveAction(options_.to, facts).kind == Kind::kDone;
    if (options_.to == kDraApiName && !is_there && !IsMoving(facts.node)) {
      const Query config{.what = "the kubelet's configuration",
                         .paths = {NodePath(name) + "/proxy/configz"},
                         .quick = true};
      const doc::Value kubelet = cluster_.Read(config).front().body.At("kubeletconfig");
      around_.topology_policy = kubelet.TextAt("topologyManagerPolicy");
      if (const auto& change = facts.plugin.api_change)
        resources_.insert(change->resources.begin(), change->resources.end());
      around_.gate_is_off = kubelet.At("featureGates").At("DRAExtendedResource").AsBool() == false;
    }
    MoveCheck check = CheckMove(options_.to, facts, around_);
    for (const std::string& text : check.obstacles) Say(name, "in the way: " + text);
    for (const std::string& text : check.losses) Say(name, "lost: " + text);
    for (const std::string& text : check.warnings) Say(name, "warning: " + text);
    if (!options_.dry_run || !check.obstacles.empty()) return check;
    Say(name, is_there               ? fmt::format("uses {} already", ApiText())
              : IsMoving(facts.node) ? fmt::format("an unfinished move would end at {}", ApiText())
                                     : fmt::format("can move to {}", ApiText()));
    return check;
  }

  Result<MoveFacts> Observe(const std::string& name, bool settled) {
    MoveFacts facts{.plugin = std::move(ReadPlugins(cluster_, {name}).front()), .settled = settled};
    const std::string node = UrlEscaped(name);
    NDP_TRY(ForEachSlice(",spec.nodeName%3D" + node,
                         [&facts](const doc::Value&) { facts.has_slices = true; }));
    if (settled && options_.to != kDraApiName) NDP_TRY(ReadClaims());
    facts.claims = claims_[name];
    // The nominated ones first: a pod that is bound in between must not be missed.
    for (const std::string& selector :
         {fmt::format("status.nominatedNodeName%3D{},spec.nodeName%3D", node),
          "spec.nodeName%3D" + node}) {
      const bool bound = selector.starts_with("spec");
      const auto keep = [&](const doc::Value& pod) {
        const std::string on = pod.At("spec").TextAt("nodeName");
        if (bound ? on == name : on.empty() && pod.At("status").TextAt("nominatedNodeName") == name)
          facts.pods.push_back(pod);
      };
      NDP_TRY(StatusOf(
          cluster_.ForEach("pods", "/api/v1/pods?fieldSelector=" + selector, kMovePodFields, keep),
          "read the pods"));
    }
    kube::ApiResponse answer = cluster_.Get("a node", NodePath(name));
    if (answer.status == 404) return Error(Code::kNotFound, "is no longer in the cluster");
    NDP_TRY(StatusOf(answer, "read the node"));
    facts.node = std::move(answer.body);
    return facts;
  }

  // The API server cannot select them by node.
  Status ReadClaims() {
    claims_.clear();
    const auto keep = [this](const doc::Value& claim) {
      const doc::Value& results = claim.At("status").At("allocation").At("devices").At("results");
      for (const doc::Value& result : results.items()) {
        if (result.TextAt("driver") != report::kDraDriver) continue;
        claims_[result.TextAt("pool")].push_back(claim);
        break;  // all are on one node
      }
    };
    return StatusOfDraList(
        cluster_.ForEach("resource claims",
                         fmt::format("{}/resourceclaims?limit=500", kResourceApi),
                         "{metadata: {name, namespace, uid}, status: {reservedFor, allocation: "
                         "{devices: {results: {driver, pool}}}}}",
                         keep),
        "read the ResourceClaims");
  }

  Status Move(const std::string& name) {
    // The terminal also ends kubectl, so there is no way left to change the node.
    const auto exit_if_interrupted = [this, &name] {
      if (received_signal == 0) return;
      fmt::print(stderr, "\n{}: interrupted{}\n", name, unfinished_ ? HowToGoOn(name) : "");
      std::_Exit(128 + received_signal);
    };
    const auto on_interrupt = std::signal(SIGINT, RecordSignal);
    const auto on_terminate = std::signal(SIGTERM, RecordSignal);
    route_.set_after_wait(exit_if_interrupted);
    Status status = TakeSteps(name);
    route_.set_after_wait(nullptr);
    std::signal(SIGINT, on_interrupt);
    std::signal(SIGTERM, on_terminate);
    exit_if_interrupted();
    if (status.ok() || !unfinished_) return status;
    return Error(status.error().code(), status.error().message() + HowToGoOn(name));
  }

  Status TakeSteps(const std::string& name) {
    const SystemClock clock;
    const MonoTime deadline = clock.Now() + options_.timeout;
    unfinished_ = cordoned_ = false;
    bool settled = false, changed = false, begun = false;
    for (std::string said;;) {
      const Result<MoveFacts> facts = Observe(name, settled);
      if (!facts.ok() && facts.error().code() == Code::kNotFound) {  // as by an autoscaler
        Say(name, facts.error().message());
        return {};
      }
      if (!facts.ok() && facts.error().code() != Code::kUnavailable) return facts.error();
      MoveAction action;
      if (facts.ok()) {
        action = NextMoveAction(options_.to, *facts);
        unfinished_ = IsMoving(facts->node);
        cordoned_ = facts->node.At("spec").At("unschedulable").AsBool() == true;
        // Two commands would otherwise turn the node back and forth.
        const bool is_ours = MovingTo(facts->node) == options_.to;
        if (begun && !is_ours && (unfinished_ || action.kind == Kind::kPatch)) {
          unfinished_ = false;
          return Error(Code::kUnavailable, "another command has undone the move");
        }
        begun = begun || is_ours;
      } else {
        action = {Kind::kWait, "waiting for the API server: " + facts.error().message()};
      }
      if (action.kind == Kind::kDone) {
        Say(name, fmt::format("uses {}{}{}{}", ApiText(), changed ? "" : " already",
                              action.text.empty() ? "" : "; ", action.text));
        return {};
      }
      if (action.kind == Kind::kFail) return GiveUp(name, action.text, action.patch);
      const bool is_late = clock.Now() >= deadline;
      if (action.kind == Kind::kWait && is_late) {
        return GiveUp(
            name, fmt::format("after {}, still {}", FormatDuration(options_.timeout), action.text),
            action.patch);
      }
      if (std::exchange(said, action.text) != action.text) Say(name, action.text);
      if (action.kind == Kind::kPatch) {
        const Status patched = Patch(name, action.patch);
        if (!patched.ok() && (patched.error().code() != Code::kUnavailable || is_late)) {
          return patched;
        }
        changed = true;
        // A cordon may have been set although the answer was lost.
        if (patched.ok() || action.patch.Find("spec") != nullptr) settled = false;
        if (patched.ok()) continue;
      }
      settled = settled || action.kind == Kind::kSettle;
      Pause(action.kind == Kind::kSettle ? kSettleTime : kPoll);
    }
  }

  Status GiveUp(const std::string& name, std::string why, const doc::Value& undo) {
    if (!undo.is_null() && Patch(name, undo).ok()) {
      unfinished_ = false;
      why += ". The move was rolled back";
    }
    return Error(Code::kUnavailable, Printable(why));
  }

  Status Patch(const std::string& name, const doc::Value& patch) {
    const bool before = std::exchange(unfinished_, true);  // the answer may get lost
    cordoned_ = cordoned_ || patch.At("spec").At("unschedulable").AsBool() == true;
    std::optional<kube::ApiResponse> answer;
    route_.Send({.method = kube::ApiRequest::Method::kPatch,
                 .path = fmt::format("{}?fieldManager={}", NodePath(name), kMoveManager),
                 .body = patch},
                {.answer = limit_, .retries = 2},
                [&answer](kube::ApiResponse got) { answer = std::move(got); });
    while (!answer) route_.RunOnce();
    if (answer->status >= 400 && answer->status < 500) unfinished_ = before;
    return StatusOf(*answer, "change the node");
  }

  void Pause(Duration time) {
    const SystemClock clock;
    const MonoTime end = clock.Now() + time;
    for (MonoTime now = clock.Now(); now < end; now = clock.Now()) route_.RunOnce(end - now);
  }

  std::string_view ApiText() const {
    return options_.to == kDraApiName ? "DRA" : "the device plugin";
  }

  std::string HowToGoOn(const std::string& name) const {
    return fmt::format(
        ". The node {}. The same command finishes the move, and `kubectl ndp move {} --to {}` "
        "undoes it",
        cordoned_ ? "is still cordoned" : "may advertise no GPUs", name,
        options_.to == kDraApiName ? kDevicePluginApiName : kDraApiName);
  }

  ApiRoute& route_;
  Cluster& cluster_;
  const MoveOptions& options_;
  const Duration limit_;
  MoveSurroundings around_;
  std::set<std::string> resources_;  // of the nodes that would begin to use DRA
  std::map<std::string, std::vector<doc::Value>> claims_;  // by node, as last read
  bool unfinished_ = false, cordoned_ = false;             // the present node, as far as we know
};

}  // namespace

void MoveOptions::AddTo(args::Arguments& command) {
  command.List("NODE", nodes, "nodes to move, one after the other");
  command.Inherit("--selector", "select the GPU nodes by label instead of by name");
  command.Option("--to", to, "the API that the nodes are to use",
                 {std::string(kDraApiName), std::string(kDevicePluginApiName)});
  command.Flag("--dry-run", dry_run, "only show what prevents the move, and how it affects pods");
  command.Flag("-y,--yes", yes, "do not ask for confirmation after a warning");
  command.Option("--timeout", timeout_text, "timeout for each node [2m]");
}

Status MoveOptions::Check() {
  const auto invalid = [](std::string why) {
    return Error(Code::kInvalidArgument, std::move(why));
  };
  if (to.empty()) return invalid("move needs --to dra or --to device-plugin");
  if (nodes.empty() == selector.empty()) {
    return invalid("move needs either the names of nodes or -l SELECTOR");
  }
  for (std::string& node : nodes) {
    if (node.starts_with("node/") || node.starts_with("nodes/")) node.erase(0, node.find('/') + 1);
    if (!IsDns1123Subdomain(node)) {
      return invalid(fmt::format("\"{}\" is not the name of a node", OneLine(node)));
    }
  }
  NDP_TRY(timeout, ParseDuration(ParseUnsigned(timeout_text) ? timeout_text + "s" : timeout_text)
                       .Context("--timeout"));
  if (timeout > Duration::zero()) return {};
  return invalid("--timeout must be more than 0; expected e.g. 5m");
}

Result<int> MoveNodes(ApiRoute& route, Cluster& cluster, const MoveOptions& options,
                      Duration limit) {
  return Mover(route, cluster, options, limit).Run();
}

}  // namespace ndp::kubectl
