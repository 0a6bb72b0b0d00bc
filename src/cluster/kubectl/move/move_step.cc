#include "kubectl/move/move_step.h"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>
#include <set>
#include <utility>

#include "base/text.h"
#include "doc/json.h"
#include "kubectl/fleet.h"
#include "kubectl/print.h"
#include "report/answer_rules.h"
#include "report/dra_files.h"

namespace ndp::kubectl {
namespace {

using Kind = MoveAction::Kind;
using doc::MapOf;

std::string RecordText(const doc::Value& node) {
  return node.At("metadata").At("annotations").TextAt(kMoveAnnotation);
}

// What a move changes on the Node.
struct Marks {
  std::string label;
  bool cordoned = false;
  std::string to;  // empty: no move is under way
  bool uncordon = false;

  Marks Labelled(std::string_view value) const {
    return {std::string(value), cordoned, to, uncordon};
  }
  Marks Moving(std::string_view api) const { return {label, cordoned, std::string(api), uncordon}; }
  Marks Cordoned() const { return {label, true, to, uncordon || !cordoned}; }
  Marks Uncordoned() const { return {label, cordoned && !uncordon, to, false}; }
  Marks Ended() const { return Uncordoned().Moving(""); }
};

// After an interrupted move, someone may have ended our cordon, and later have set another.
bool HasForeignCordon(const doc::Value& node) {
  bool found = false;
  for (const doc::Value& writer : node.At("metadata").At("managedFields").items()) {
    if (!writer.At("fieldsV1").At("f:spec").At("f:unschedulable").is_map()) continue;
    if (writer.TextAt("manager") == kMoveManager) return false;
    found = true;
  }
  return found;
}

bool WillNotStart(const doc::Value& pod) {
  return HasEnded(pod) || !pod.At("metadata").TextAt("deletionTimestamp").empty();
}

doc::Value RecordOf(const doc::Value& node) {
  return doc::ParseJson(RecordText(node)).value_or(doc::Value());
}

Marks MarksOf(const doc::Value& node) {
  const doc::Value record = RecordOf(node);
  return {.label = node.At("metadata").At("labels").TextAt(report::kApiLabel),
          .cordoned = node.At("spec").At("unschedulable").AsBool() == true,
          .to = record.TextAt("to"),
          .uncordon = record.At("uncordon").AsBool() == true && !HasForeignCordon(node)};
}

class Step {
 public:
  explicit Step(const MoveFacts& facts) : facts_(facts), now_(MarksOf(facts.node)) {}

  // The kubelet rejects a pod as soon as the device plugin has no Healthy device, and the scheduler
  // learns that up to 10 s later. The cordon covers only this time.
  MoveAction ToDra() const {
    const report::ApiChange* const plugin = Plugin();
    const bool asked = now_.label == kDraApiName ||
                       (now_.label.empty() && plugin != nullptr && plugin->chosen == kDraApiName);
    if (!asked) return AskForDra();
    if (plugin == nullptr) return AwaitPlugin();
    const bool follows = plugin->label == now_.label && !plugin->chosen.empty();
    if (follows && plugin->chosen != kDraApiName) {
      return {Kind::kFail, "the plugin cannot use DRA: " + Join(plugin->obstacles, "; "),
              Undo(now_.Labelled(kDevicePluginApiName))};
    }
    const bool is_offered = std::ranges::any_of(
        plugin->resources, [this](const std::string& name) { return IsAllocatable(name); });
    if (is_offered && !now_.cordoned)
      return Patch("cordoning", now_.Moving(kDraApiName).Cordoned());
    // A plugin that has just been killed also leaves the node without GPUs, but only for a moment.
    if (!follows) return Wait("for the plugin to see the label");
    // A plugin that has just started knows its resources only after its first scan.
    const bool may_be_offered =
        now_.uncordon && plugin->resources.empty() && HasGpusForContainers();
    if (is_offered || may_be_offered)
      return Wait("for the kubelet to report that the device plugin has no GPUs");
    if (now_.uncordon) return Patch("uncordoning", now_.Moving(kDraApiName).Uncordoned());
    if (!plugin->takes_claims) return AwaitGate();
    if (!facts_.has_slices) return Wait("for the node's ResourceSlices");
    return Finish();
  }

  // This needs no cordon: without slices, pods wait in the scheduler.
  MoveAction ToDevicePlugin() const {
    const report::ApiChange* const plugin = Plugin();
    if (plugin == nullptr) {
      if (facts_.plugin.report && !facts_.has_slices) return ForgetDra();
      // It may be DRA that keeps the plugin from running.
      return now_.to == kDraApiName && now_.label == kDraApiName ? Withdraw() : AwaitPlugin();
    }
    const bool asked =
        now_.label == kDevicePluginApiName ||
        (now_.label.empty() && plugin->label.empty() && plugin->chosen == kDevicePluginApiName);
    if (!asked && now_.label != report::kLeavingDra) return Withdraw();
    if (plugin->label != now_.label || plugin->chosen.empty()) {
      return Wait("for the plugin to see the label");
    }
    if (!asked) return LeaveDra(plugin->takes_claims);
    if (plugin->takes_claims) return AwaitGate();
    // Otherwise all further nodes would lose their shares too.
    for (const Condition& each : Report().conditions) {
      if (IsMoving(facts_.node) && each.reason == Reason::kMemoryLimitNotEnforced &&
          report::SpoilsAnswers(each)) {
        if (now_.uncordon)
          return Patch("uncordoning", now_.Moving(kDevicePluginApiName).Uncordoned());
        return Wait(fmt::format("for its shares: {}. Next step: {}", each.message, each.next_step));
      }
    }
    for (const report::ResourceReport& resource : Report().resources) {
      if (IsMoving(facts_.node) && resource.healthy > 0 && !IsAllocatable(resource.name)) {
        return Wait("for the kubelet to report the GPUs");
      }
    }
    return Finish();
  }

 private:
  MoveAction AskForDra() const {
    const report::ApiChange* const plugin = Plugin();
    // The way back needs more than one step to be undone.
    const doc::Value undo = now_.to == kDraApiName ? Undo(now_) : doc::Value();
    if (plugin == nullptr) return AwaitPlugin(undo);
    // The check of this node may be long ago. Only the kubelet's report ends a cordon.
    if (ConditionOf(facts_.node, "Ready").TextAt("status") != "True") {
      return Wait("for the node to be ready", undo);
    }
    const Marks moving = now_.Moving(kDraApiName);
    if (now_.label == report::kLeavingDra && plugin->label == now_.label && plugin->takes_claims) {
      return Patch("giving its GPUs to DRA again", moving.Labelled(kDraApiName));
    }
    if (!plugin->obstacles.empty()) {
      return Wait("until DRA is possible: " + Join(plugin->obstacles, "; "), undo);
    }
    if (now_.cordoned && !facts_.settled) {
      return {Kind::kSettle, "waiting for the scheduler to see the cordon"};
    }
    // A nominated pod may wait long for its volumes or victims, so that comes before the cordon.
    if (const auto pods = PodsOnTheirWay(/*also_bound=*/now_.cordoned); !pods.empty()) {
      return Wait("for pods that are about to start: " + FirstOf(pods), undo);
    }
    if (!now_.cordoned) return Patch("cordoning", moving.Cordoned());
    return Patch("closing the device plugin", moving.Labelled(kDraApiName));
  }

  MoveAction Withdraw() const {
    return Patch("withdrawing its GPUs from DRA",
                 now_.Moving(kDevicePluginApiName).Labelled(report::kLeavingDra));
  }

  // For a plugin without DRA, as after a rollback. The next upgrade would obey the label.
  MoveAction ForgetDra() const {
    if (now_.label != kDraApiName && now_.label != report::kLeavingDra) return Finish();
    return Patch("correcting its label",
                 now_.Moving(kDevicePluginApiName).Labelled(kDevicePluginApiName));
  }

  // Kubernetes never allocates the claim of a bound pod again. If the plugin did not prepare it
  // any more, the pod would wait for ever.
  MoveAction LeaveDra(bool takes_claims) const {
    if (takes_claims) {
      const doc::Value undo = PatchTo(now_.Labelled(kDraApiName).Ended());
      if (facts_.has_slices) return Wait("for the node's ResourceSlices to be deleted", undo);
      if (!facts_.settled) {
        return {Kind::kSettle, "waiting for the scheduler to see that the slices are gone"};
      }
      if (const auto claims = ClaimsOnTheirWay(); !claims.empty()) {
        return Wait("for claims that are allocated, but not yet prepared: " + FirstOf(claims),
                    undo);
      }
    }
    return Patch("opening the device plugin",
                 now_.Moving(kDevicePluginApiName).Labelled(kDevicePluginApiName));
  }

  MoveAction Finish() const {
    if (IsMoving(facts_.node)) {
      return Patch(now_.uncordon ? "uncordoning" : "finishing", now_.Ended());
    }
    std::set<std::string> pods;
    for (const report::ConditionReport& condition : Report().conditions) {
      if (condition.reason == Reason::kHeldByPod) {
        pods.insert(condition.pods.begin(), condition.pods.end());
      }
    }
    if (pods.empty()) return {};
    return {
        Kind::kDone,
        pods.size() == 1
            ? "1 pod keeps its GPUs until it terminates; `kubectl ndp` names it"
            : fmt::format("{} pods keep their GPUs until they terminate; `kubectl ndp` names them",
                          pods.size())};
  }

  // The kubelet gives a pod its start time when it has admitted it.
  std::vector<std::string> PodsOnTheirWay(bool also_bound) const {
    std::vector<std::string> names;
    for (const doc::Value& pod : facts_.pods) {
      if (RequestOf(pod).empty() || WillNotStart(pod)) continue;
      const bool is_bound = !pod.At("spec").TextAt("nodeName").empty();
      if (pod.At("status").TextAt("startTime").empty() && (also_bound || !is_bound)) {
        names.push_back(FullNameOf(pod));
      }
    }
    return names;
  }

  std::vector<std::string> ClaimsOnTheirWay() const {
    const auto claims = UnpreparedClaims(facts_);
    std::set<std::string> names;
    for (const std::string& name : std::views::values(claims)) names.insert(name);
    return {names.begin(), names.end()};
  }

  const report::ApiChange* Plugin() const {
    return facts_.plugin.report && facts_.plugin.api_change ? &*facts_.plugin.api_change : nullptr;
  }
  const report::NodeReport& Report() const {
    static const report::NodeReport none;
    return facts_.plugin.report ? *facts_.plugin.report : none;
  }
  bool IsAllocatable(const std::string& resource) const {
    const std::string count = facts_.node.At("status").At("allocatable").TextAt(resource);
    return !count.empty() && count != "0";
  }
  // KubeVirt's GPUs stay allocatable. They are called pgpu or vgpu, or after their model.
  bool HasGpusForContainers() const {
    const auto& resources = facts_.node.At("status").At("allocatable").entries();
    return std::ranges::any_of(resources, [this](const auto& resource) {
      const auto& [name, line, count] = resource;
      return KindOf(name) == ResourceKind::kGpu && name != "nvidia.com/pgpu" &&
             name != "nvidia.com/vgpu" && IsAllocatable(name);
    });
  }

  MoveAction AwaitPlugin(const doc::Value& undo = {}) const {
    const std::string& error = facts_.plugin.error;
    return Wait("for the plugin: " + (error.empty() ? "the node cannot change its API" : error),
                undo);
  }
  MoveAction AwaitGate() const {
    const report::ConditionReport* const why = Report().FindCondition(Reason::kApiChanging);
    return Wait("for the plugin" + (why == nullptr ? "" : ": " + why->message));
  }
  static MoveAction Wait(const std::string& what, const doc::Value& undo = {}) {
    return {Kind::kWait, "waiting " + what, undo};
  }
  MoveAction Patch(std::string text, const Marks& next) const {
    return {Kind::kPatch, std::move(text), PatchTo(next)};
  }
  doc::Value Undo(const Marks& back) const {
    return IsMoving(facts_.node) ? PatchTo(back.Ended()) : doc::Value();
  }

  // One patch, so that there is never a cordon of ours without its record.
  doc::Value PatchTo(const Marks& next) const {
    doc::Value record;
    if (!next.to.empty()) {
      record = doc::ToJson(MapOf({{"to", next.to}, {"uncordon", next.uncordon}}));
    }
    doc::Value metadata =
        MapOf({{"resourceVersion", facts_.node.At("metadata").TextAt("resourceVersion")},
               {"annotations", MapOf({{kMoveAnnotation, record}})}});
    if (next.label != now_.label) metadata.Set("labels", MapOf({{report::kApiLabel, next.label}}));
    doc::Value patch = MapOf({{"metadata", metadata}});
    if (next.cordoned != now_.cordoned) {
      patch.Set("spec",
                MapOf({{"unschedulable", next.cordoned ? doc::Value(true) : doc::Value()}}));
    }
    return patch;
  }

  const MoveFacts& facts_;
  const Marks now_;
};

}  // namespace

bool IsMoving(const doc::Value& node) { return !RecordText(node).empty(); }

std::string_view MovingTo(const doc::Value& node) {
  if (!IsMoving(node)) return "";
  // It becomes part of a command, so it must be one of our words.
  return RecordOf(node).TextAt("to") == kDraApiName ? kDraApiName : kDevicePluginApiName;
}

MoveAction NextMoveAction(std::string_view to, const MoveFacts& facts) {
  return to == kDraApiName ? Step(facts).ToDra() : Step(facts).ToDevicePlugin();
}

std::multimap<std::string, std::string> UnpreparedClaims(const MoveFacts& facts) {
  std::set<std::string> prepared, served;
  if (facts.plugin.report) {
    for (const report::GpuReport& gpu : facts.plugin.report->gpus) {
      prepared.insert(gpu.claims.begin(), gpu.claims.end());
    }
  }
  for (const doc::Value& pod : facts.pods) {
    if (WillNotStart(pod) || pod.At("status").TextAt("phase") == "Running") {
      served.insert(pod.At("metadata").TextAt("uid"));
    }
  }
  std::multimap<std::string, std::string> claims;
  for (const AllocatedClaim& claim : facts.claims) {
    if (prepared.contains(claim.name) || prepared.contains(claim.uid)) continue;
    for (const std::string& pod : claim.pods) {
      if (!served.contains(pod)) claims.emplace(pod, claim.name);
    }
  }
  return claims;
}

}  // namespace ndp::kubectl
