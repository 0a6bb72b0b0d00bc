#include "kubectl/own_pods.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>

#include "base/clock.h"
#include "base/one_line.h"
#include "base/text.h"
#include "kube/object.h"
#include "kubectl/access/cluster.h"
#include "kubectl/fleet.h"
#include "kubectl/print.h"
#include "kubectl/why/pod_on_node.h"
#include "kubectl/why/why.h"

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
                     UrlEscaped(name_space), UrlEscaped(selector));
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

std::vector<std::string> ReadStartProblems(Cluster& cluster, const std::vector<doc::Value>& pods) {
  std::vector<std::string> problems;
  std::vector<std::size_t> unexplained;
  Query query{.what = "events", .paths = {}, .fields = kEventFields, .quick = true};
  for (const doc::Value& pod : pods) {
    problems.push_back(StartProblemText({.pod = pod, .now = SystemClock().Wall()}));
    const bool pending = pod.At("status").TextAt("phase") == "Pending";
    if (!pending || !problems.back().empty() || unexplained.size() == kMostEventLists) continue;
    unexplained.push_back(problems.size() - 1);
    const doc::Value& metadata = pod.At("metadata");
    query.paths.push_back(
        EventsPath(metadata.TextAt("namespace"), "involvedObject.uid=" + metadata.TextAt("uid")));
  }
  std::vector<std::vector<doc::Value>> events(unexplained.size());
  query.each = [&events](std::size_t i, const doc::Value& event) { events[i].push_back(event); };
  if (!unexplained.empty()) cluster.Read(query);
  for (std::size_t i = 0; i < unexplained.size(); ++i) {
    problems[unexplained[i]] = StartProblemText({.pod = pods[unexplained[i]], .events = events[i]});
  }
  for (std::size_t i = 0; i < pods.size(); ++i) {
    if (problems[i].empty()) continue;
    problems[i] =
        fmt::format("{}; see `kubectl ndp why {}`", AsPlainLine(problems[i]), FullNameOf(pods[i]));
  }
  return problems;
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
  if (newest.TextAt("reason") != "FailedCreate") return "";
  return "; the DaemonSet cannot create pods: " + AsPlainLine(Quoted(newest.TextAt("message")));
}

bool IsPortUnreachable(const kube::ApiResponse& answer) {
  if (answer.status == 0) return !answer.ok() && !answer.cut_off;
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
