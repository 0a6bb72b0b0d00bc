#include "kubectl/own_pods.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <memory>
#include <optional>

#include "base/clock.h"
#include "base/one_line.h"
#include "base/text.h"
#include "kube/names.h"
#include "kube/object.h"
#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/print.h"
#include "kubectl/report_limits.h"
#include "kubectl/why/pod_on_node.h"
#include "kubectl/why/why.h"
#include "kubectl/why/workload.h"
#include "report/awaited_pods.h"

namespace ndp::kubectl {
namespace {

// The API server has no index for events, and the pods of a DaemonSet usually share one cause.
constexpr std::size_t kMostEventLists = 20;

// Text in backticks would be printed as a command that ndp advises.
std::string AsPlainLine(std::string text) {
  std::ranges::replace(text, '`', '\'');
  return OneLine(text);
}

std::string EventsPath(const std::string& name_space, const std::string& selector) {
  return fmt::format("/api/v1/namespaces/{}/events?limit=500&fieldSelector={}",
                     kube::CheckedName(name_space), UrlEscaped(selector));
}

std::string StartProblemText(const PodFacts& facts) {
  const doc::Value& scheduled = ConditionOf(facts.pod, "PodScheduled");
  if (scheduled.TextAt("status") == "False") {
    return "it cannot be scheduled: " + Quoted(scheduled.TextAt("message"));
  }
  const std::optional<StartProblem> problem = FindStartProblem(facts);
  if (!problem) return "";
  if (problem->reason.contains("Image")) return "its image cannot be pulled: " + problem->detail;
  if (problem->is_of_runtime())
    return "its container cannot be created: " + Quoted(problem->runtime_error);
  // The termination message is the end of the log, whose last line has the error.
  const std::string_view log = Trim(problem->last_words);
  if (log.empty()) return problem->detail;
  return "it exits with " + Quoted(log.substr(log.rfind('\n') + 1));
}

std::string StartProblemWithStep(const PodFacts& facts) {
  const std::string problem = StartProblemText(facts);
  if (problem.empty()) return "";
  const doc::Value& metadata = facts.pod.At("metadata");
  return fmt::format("{}; see `kubectl ndp why {}/{}`", AsPlainLine(problem),
                     kube::CheckedName(metadata.TextAt("namespace")),
                     kube::CheckedName(metadata.TextAt("name")));
}

}  // namespace

std::string TargetNodeOf(const doc::Value& pod) {
  if (std::string node = NodeOf(pod); !node.empty()) return node;
  const doc::Value& required = pod.At("spec")
                                   .At("affinity")
                                   .At("nodeAffinity")
                                   .At("requiredDuringSchedulingIgnoredDuringExecution");
  for (const doc::Value& term : required.At("nodeSelectorTerms").items()) {
    const doc::Value& field = kube::ItemWith(term.At("matchFields"), "key", "metadata.name");
    if (field.At("values").items().size() == 1) return field.At("values").items().front().Text();
  }
  return "";
}

Answer WaitsOnFullNode(const std::string& node, const std::string& old_pod) {
  return {.text = fmt::format("the node {} is full (it is at its pod limit), so the new ndp pod "
                              "waits instead of preempting another pod",
                              node),
          .next_step =
              "cordon it until a pod terminates there, or delete the old ndp pod. Running pods "
              "keep their GPUs, but new pods get none until the new ndp pod is ready" +
              report::DeletePodsClause(std::array{old_pod})};
}

std::size_t StartProblems::Add(const doc::Value& pod) {
  const std::size_t index = texts_.size();
  texts_.push_back(StartProblemWithStep({.pod = pod, .now = SystemClock().Wall()}));
  const bool pending = pod.At("status").TextAt("phase") == "Pending";
  if (pending && texts_.back().empty() && unexplained_.size() < kMostEventLists)
    unexplained_.emplace_back(index, pod);
  return index;
}

void StartProblems::AskEvents(Cluster& cluster, const std::function<void()>& then) {
  unanswered_ = unexplained_.size();
  if (unanswered_ == 0) return then();
  for (auto& [index, pod] : unexplained_) {
    const auto facts = std::make_shared<PodFacts>(PodFacts{.pod = std::move(pod)});
    const doc::Value& metadata = facts->pod.At("metadata");
    cluster.Send({.what = "events",
                  .path = EventsPath(metadata.TextAt("namespace"),
                                     "involvedObject.uid=" + metadata.TextAt("uid")),
                  .each = [facts](const doc::Value& event) { facts->events.push_back(event); },
                  .fields = kEventFields,
                  .quick = true},
                 [this, facts, at = index, then](const kube::ApiResponse&) {
                   texts_[at] = StartProblemWithStep(*facts);
                   if (--unanswered_ == 0) then();
                 });
  }
}

void StartProblems::ReadEvents(Cluster& cluster) {
  cluster.AskEach("events", 1, [&](std::size_t) { AskEvents(cluster, [] {}); });
}

std::string ReadCreateProblem(Cluster& cluster, const std::string& name_space,
                              std::string_view name) {
  std::vector<doc::Value> events;
  cluster.ForEach("events", EventsPath(name_space, "involvedObject.kind=DaemonSet"), kEventFields,
                  [&](const doc::Value& event) {
                    if (event.At("involvedObject").TextAt("name").contains(name))
                      events.push_back(event);
                  });
  const doc::Value newest = NewestEvent(events, {"FailedCreate", "SuccessfulCreate"});
  if (newest.TextAt("reason") != "FailedCreate" || IsRefusalOutdated(cluster, name_space, newest))
    return "";
  return "; the DaemonSet cannot create pods: " + AsPlainLine(Quoted(newest.TextAt("message")));
}

std::string PortNumberOf(const doc::Value& port) {
  return fmt::to_string(port.At("containerPort").AsInt().value_or(9440));
}

void AskStatus(Cluster& cluster, const StatusPort& port, Cluster::Then then) {
  cluster.Send({.what = "a status",
                .path = fmt::format("/api/v1/namespaces/{}/pods/{}:{}/proxy/status.json",
                                    kube::CheckedName(port.name_space), kube::CheckedName(port.pod),
                                    port.port),
                .node = port.node.empty() ? port.pod : port.node},
               [then = std::move(then)](kube::ApiResponse answer) {
                 if (const Status fits = CheckReportLimits(answer.body); !fits.ok())
                   answer = {.error = fits.error().message(), .too_large = true};
                 then(std::move(answer));
               });
}

bool IsPortUnreachable(const kube::ApiResponse& answer) {
  if (answer.status == 0) return !answer.ok() && !answer.cut_off && !answer.too_large;
  // The API server passes on Go's errors only as text.
  const auto is_said = [&answer](const char* words) { return answer.error.contains(words); };
  return answer.status >= 500 &&
         std::ranges::any_of(std::array{"i/o timeout", "timed out", "no route to host"}, is_said);
}

std::string StatusPortError(const kube::ApiResponse& answer, std::string_view port) {
  if (!IsPortUnreachable(answer)) return answer.error;
  return fmt::format(
      "the API server gets no answer from port {} of the pod; if the node is up, check that "
      "firewalls and NetworkPolicies allow this port from the control plane "
      "(docs/observe.md#if-a-firewall-blocks-port-9440)",
      port);
}

}  // namespace ndp::kubectl
