#include "agent/events.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <utility>

#include "base/text.h"
#include "doc/value.h"
#include "report/advice.h"
#include "report/mig_labels.h"

namespace ndp::agent {
namespace {

using doc::MapOf;

constexpr std::string_view kRecovered = "Recovered";
// The API server keeps events for an hour. So we cannot ask it whether older faults were reported.
constexpr Duration kEventLife = std::chrono::hours(1);
// A file can have a hundred. `ndp status` shows them all.
constexpr std::size_t kMostConfigWarnings = 5;

bool IsWorthAnEvent(const report::ConditionReport& condition) {
  switch (condition.reason.properties().event) {
    case EventRule::kIfFault:
      break;
    case EventRule::kAlways:
      return true;
    case EventRule::kIfLasting:
      return condition.remedy != Remedy::kWait;
    case EventRule::kWithPodNames:
      return !condition.pod_names.empty();
  }
  return condition.is_fault();
}

// They come from the plugin's file, and become parts of a URL.
bool HasValidNames(const FaultEvent& event) {
  const auto pod = Split(event.pod, '/');
  // The text of a node condition is that of an event without an object.
  const bool has_no_object = event.uid.empty() && event.pod.empty();
  return (has_no_object || IsDns1123Subdomain(event.uid)) &&
         IsDns1123Subdomain(ToLower(event.reason)) &&
         (event.pod.empty() || (pod.size() == 2 && std::ranges::all_of(pod, IsDns1123Subdomain)));
}

void AddToEvents(const report::ConditionReport& condition, FaultEvent about,
                 std::vector<FaultEvent>& events) {
  if (!HasValidNames(about)) return;
  auto event = std::ranges::find(events, about.Name(), &FaultEvent::Name);
  if (event == events.end()) event = events.insert(event, std::move(about));
  if (condition.since) event->time = std::max(event->time, FormatWallTime(*condition.since));
  if (condition.reason == Reason::kConfigWarning && event->parts.size() == kMostConfigWarnings)
    return;
  std::string message = condition.message;
  if (!condition.next_step.empty()) message += ". Next step: " + condition.next_step;
  auto part = std::ranges::find(event->parts, message, &FaultEvent::Part::message);
  if (part == event->parts.end())
    part = event->parts.insert(part, {.gpus = {}, .message = std::move(message)});
  if (condition.index) part->gpus.insert(*condition.index);
}

// The API server drops fractions of a second.
std::string_view Seconds(std::string_view time) { return time.substr(0, 19); }

}  // namespace

std::string FaultEvent::Name() const { return fmt::format("{}.{}", uid, ToLower(reason)); }

std::string FaultEvent::Text() const {
  std::vector<Part> sorted = parts;
  std::ranges::stable_sort(sorted, {}, &Part::gpus);
  std::string text;
  for (const Part& part : sorted) {
    if (!text.empty()) text += " | ";
    if (!part.gpus.empty()) text += fmt::format("GPU {}: ", fmt::join(part.gpus, ", "));
    text += Printable(part.message);
  }
  return text;
}

std::vector<FaultEvent> EventsOf(const report::NodeReport& report, const std::string& node) {
  std::vector<FaultEvent> of_node, of_pods;
  for (report::ConditionReport condition : report.conditions) {
    if (!IsWorthAnEvent(condition)) continue;
    condition.next_step = report::WithKubectlCommands(condition.next_step, node);
    AddToEvents(condition, {.uid = node, .reason = condition.reason.name()}, of_node);
    for (const auto& [uid, name] : condition.pod_names) {
      AddToEvents(condition, {.uid = uid, .pod = name, .reason = condition.reason.name()}, of_pods);
    }
  }
  std::ranges::move(of_pods, std::back_inserter(of_node));
  return of_node;
}

FaultReporter::FaultReporter(os::EventLoop& loop, const Clock& clock, kube::ApiClient& api,
                             const config::Cluster& cluster)
    : clock_(clock),
      api_(api),
      node_(cluster.node_name),
      oldest_(FormatWallTime(clock.Wall() - kEventLife)),
      events_task_(loop, "events about faults are not sent",
                   [this](kube::ApiClient::Done done) { SendEvents(std::move(done)); }) {}

void FaultReporter::Update(const report::NodeReport& report, const std::vector<FaultEvent>& own) {
  wanted_ = EventsOf(report, node_);
  wanted_.insert(wanted_.end(), own.begin(), own.end());
  // The GPU was withheld for the reset. If it is offered again, the warning is not the last word.
  for (const FaultEvent& event : wanted_) {
    if (Reason::Named(event.reason) != Reason::kResetFailed || !IsPending(event)) continue;
    for (const report::ConditionReport& each : report.conditions) {
      if (each.reason == Reason::kResetFailed) unhealthy_.insert(each.target.gpu);
    }
  }
  recovered_.clear();
  FaultEvent::Part healthy{.gpus = {}, .message = "Healthy again"};
  for (const report::GpuReport& gpu : report.gpus) {
    if (gpu.faulty) {
      unhealthy_.insert(gpu.uuid);
    } else if (gpu.availability == report::Availability::kAll && unhealthy_.contains(gpu.uuid)) {
      recovered_.insert(gpu.uuid);
      healthy.gpus.insert(gpu.index);
    }
  }
  if (!recovered_.empty()) {
    wanted_.push_back({.uid = node_,
                       .reason = std::string(kRecovered),
                       .time = FormatWallTime(clock_.Wall()),
                       .parts = {healthy}});
  }
  std::erase_if(known_, [this](const auto& known) {
    return std::ranges::find(wanted_, known.first, &FaultEvent::Name) == wanted_.end();
  });
  events_task_.Start();
}

bool FaultReporter::IsPending(const FaultEvent& event) const {
  const auto known = known_.find(event.Name());
  if (known != known_.end()) return known->second < event.time;
  // An XID from the kernel log can be old although the plugin has only just found it.
  return event.time > oldest_ || (!event.time.empty() && Reason::Named(event.reason).xid());
}

// One at a time, until the server has all of them.
void FaultReporter::SendEvents(kube::ApiClient::Done done) {
  const auto next =
      std::ranges::find_if(wanted_, [this](const FaultEvent& event) { return IsPending(event); });
  if (next == wanted_.end()) return done({.status = 304});
  const bool of_node = next->pod.empty();
  const std::size_t slash = next->pod.find('/');
  const std::string space = of_node ? "default" : next->pod.substr(0, slash);
  const std::string object_name = of_node ? node_ : next->pod.substr(slash + 1);
  doc::Value involved = MapOf({{"apiVersion", "v1"},
                               {"kind", of_node ? "Node" : "Pod"},
                               {"name", object_name},
                               {"uid", next->uid}});
  if (!of_node) involved.Set("namespace", space);
  const std::string all = fmt::format("/api/v1/namespaces/{}/events", space);
  const std::string own = fmt::format("{}/{}", all, next->Name());
  const bool normal =
      next->reason == kRecovered || Reason::Named(next->reason) == Reason::kMigChangePending;
  doc::Value created = MapOf({{"apiVersion", "v1"},
                              {"kind", "Event"},
                              {"metadata", MapOf({{"name", next->Name()}, {"namespace", space}})},
                              {"involvedObject", std::move(involved)},
                              {"type", normal ? "Normal" : "Warning"},
                              {"reason", next->reason},
                              {"message", next->Text()},
                              {"count", 1},
                              {"firstTimestamp", next->time},
                              {"lastTimestamp", next->time},
                              {"source", MapOf({{"component", "ndp"}, {"host", node_}})}});
  kube::ReadAndChange(
      api_, own,
      [all, own, created = std::move(created), repeated = known_.contains(next->Name())](
          const doc::Value& now) -> std::optional<kube::ApiRequest> {
        using Method = kube::ApiRequest::Method;
        if (now.is_null()) {
          return kube::ApiRequest{.method = Method::kCreate, .path = all, .body = created};
        }
        const std::string time = created.TextAt("lastTimestamp");
        // Reported before a restart of this program.
        if (!repeated && Seconds(now.TextAt("lastTimestamp")) >= Seconds(time)) return std::nullopt;
        return kube::ApiRequest{.method = Method::kPatch,
                                .path = own,
                                .body = MapOf({{"count", now.At("count").AsInt().value_or(1) + 1},
                                               {"lastTimestamp", time},
                                               {"message", created.TextAt("message")}})};
      },
      [this, of_node, event = *next, recovered = recovered_,
       done = std::move(done)](kube::ApiResponse answer) mutable {
        // An event of a pod is refused when its namespace is being deleted.
        if (!answer.ok() && (of_node || !kube::IsRefused(answer))) return done(std::move(answer));
        known_[event.Name()] = event.time;
        if (event.reason == kRecovered) {
          // A GPU may have failed again in the meantime.
          std::erase_if(unhealthy_, [&](const std::string& uuid) {
            return recovered.contains(uuid) && recovered_.contains(uuid);
          });
        }
        SendEvents(std::move(done));
      });
}

}  // namespace ndp::agent
