// Every reason goes through the real ledger, slices and JSON, to `ndp status`, the overview and
// `why`. tests/integration/test_kubectl_view.py has conditions that the real plugin raises.
#include "kubectl/node_view.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/json.h"
#include "doc/yaml.h"
#include "dra/devices.h"
#include "kubectl/fleet_reports.h"
#include "kubectl/why/why.h"
#include "ledger/describe.h"
#include "report/awaited_pods.h"
#include "report/json.h"
#include "resources/build.h"
#include "status/status_text.h"
#include "status/summary.h"
#include "testing/captured_output.h"
#include "testing/manual_clock.h"
#include "testing/test_machine.h"

namespace ndp::kubectl {
namespace {

using testing::HasSubstr;

constexpr char kViewResource[] = "nvidia.com/gpu";

struct Shown {
  std::string status, why;
  report::GpuReport gpu;
  doc::Value overview;
};

// The parameter says whether the node uses DRA. It has two GPUs, and ml/p holds the first.
class NodeViewTest : public testing::TestWithParam<bool> {
 protected:
  static Shown Show(std::vector<Condition> all, bool degraded = false) {
    const bool uses_dra = GetParam();
    const CapturedOutput log(stderr);
    const config::Settings settings;
    auto machine = std::make_shared<inventory::MachineState>(TestMachine({TestGpu(0), TestGpu(1)}));
    machine->gpus[0].degraded = degraded;
    const std::shared_ptr<const inventory::MachineState> shared = machine;
    const ManualClock clock;
    Conditions conditions(clock);
    for (Condition& each : all) each.target.gpu = "GPU-0";
    conditions.Report(ConditionSource::kGpu, std::move(all));
    resources::PodDevices pods;
    std::vector<ledger::ClaimedDevice> claims;
    if (uses_dra) {
      claims.emplace_back().uuid = "GPU-0";
      claims[0].claim = "c1";
      claims[0].pods = {"u1"};
    } else {
      pods.Add(kViewResource, "GPU-0", "u1");
    }
    const auto offered = resources::Build(settings, *machine, {}).value();
    const resources::Inputs in{settings, shared, pods, offered, conditions};
    const ledger::Ledger rows = ledger::BuildLedger(in, true, claims);
    report::NodeReport said = ledger::Describe(rows, conditions, {{"u1", "ml/p"}});
    said.uses_dra = uses_dra;
    said.resources = {{.name = kViewResource, .capacity = 2}};
    report::ResourceReport& resource = said.resources[0];
    for (const auto& [target, row] : rows.devices)
      ++(row.blocked_by.empty() ? resource.healthy : resource.unhealthy[row.blocked_by.name()]);
    said.summary = status::Summary(said);

    PodFacts facts;
    facts.plugin.report = report::FromJson(report::ToJson(said)).value();
    facts.pod = *doc::ParseYaml(fmt::format(R"(
      metadata: {{namespace: ml, name: p, uid: u1}}
      spec: {{nodeName: n1, containers: [{{resources: {{limits: {{nvidia.com/gpu: 1}}}}}}]}}
      status: {{phase: Running, containerStatuses: [{{allocatedResourcesStatus: [
        {{name: '{}', resources: [{{resourceID: gpu.nvidia.com/n1/gpu-0, health: {}}}]}}]}}]}})",
                                            uses_dra ? "claim:gpu" : kViewResource,
                                            resource.healthy == 2 ? "Healthy" : "Unhealthy"));

    Fleet fleet;
    NodeGpus& node = fleet.nodes.emplace_back(
        *doc::ParseYaml("status: {conditions: [{type: Ready, status: 'True'}]}"));
    node.uses_dra = uses_dra;
    NodeResource& counts = node.resources[uses_dra ? std::string(kGpuClass) : kViewResource];
    counts = {.capacity = 2, .allocatable = resource.healthy};
    if (uses_dra) {
      const auto names = dra::NameDevices(*machine, dra::NumberGpus(*machine, {}));
      for (const doc::Value& device : dra::SliceDevices(in, names, {}))
        node.devices.push_back(DeviceOf(device.TextAt("name"), device));
      counts.allocatable = std::ranges::count(node.devices, false, &SliceDevice::tainted);
      counts.held = std::ranges::count(node.devices, true, &SliceDevice::held);
    }
    AddReport(facts.plugin, node);
    std::string json;
    PrintFleetJson(fleet, [&json](std::string_view text) { json += text; });
    return {.status = status::StatusText(*facts.plugin.report),
            .why = AnswerText("ml/p", ExplainPod(facts), {}, {}, 0),
            .gpu = said.gpus[0],
            .overview = doc::ParseJson(json).value().At("nodes").items().at(0)};
  }

  // "broken waiting fenced degraded"
  static std::string Counts(const Shown& shown) {
    const doc::Value& node = shown.overview;
    return fmt::format("{} {} {} {}", node.TextAt("broken"), node.TextAt("waiting"),
                       node.TextAt("fenced"), node.TextAt("degraded"));
  }

  static void ExpectEverywhere(const Shown& shown, const std::string& text) {
    EXPECT_THAT(shown.status, HasSubstr(text));
    EXPECT_THAT(shown.overview.TextAt("why"), HasSubstr(text));
    EXPECT_THAT(shown.why, HasSubstr(text));
  }

  // Each with its own step. This includes an XID, and a reason of a later release. The step of
  // OutdatedAllocation is one that `why` prints too.
  static std::vector<Condition> OfEachReason() {
    std::vector<Condition> all = {{.reason = Reason::Xid(48)}, {.reason = Reason::Named("Later")}};
    for (int id = Reason::kFenced; id < Reason::kCount; ++id)
      all.push_back({.reason = static_cast<Reason::Id>(id)});
    for (Condition& each : all) {
      each.message = "it happened";
      each.next_step = each.reason == Reason::kOutdatedAllocation ? "recreate the pod"
                                                                  : "cure-" + each.reason.name();
    }
    return all;
  }
};

TEST_P(NodeViewTest, AFaultIsBrokenWhateverItsReason) {
  for (Condition each : OfEachReason()) {
    if (each.reason == Reason::kFenced || each.reason.properties().waits_for_pods) continue;
    for (const Remedy remedy : {Remedy::kNone, Remedy::kWait, Remedy::kReset}) {
      SCOPED_TRACE(each.reason.name());
      each.blocks = true;
      each.remedy = remedy;
      const Shown shown = Show({each});
      EXPECT_TRUE(shown.gpu.faulty);
      EXPECT_THAT(shown.status, HasSubstr("2 GPUs, 1 healthy"));
      EXPECT_EQ(Counts(shown), "1 0 0 0");
      EXPECT_THAT(shown.why, HasSubstr("its GPU is Unhealthy"));
      EXPECT_EQ(shown.why.contains("repair this GPU"), remedy == Remedy::kReset);
      ExpectEverywhere(shown, each.next_step);
    }
  }
}

TEST_P(NodeViewTest, AFenceHasItsEnd) {
  const Shown shown = Show({{.reason = Reason::kFenced,
                             .message = "fenced: slow",
                             .blocks = true,
                             .cause = Cause::kOperator,
                             .until = ParseWallTime("2026-01-02T03:10:00Z")}});
  const auto has_end = HasSubstr("GPU 0: fenced: slow (until 2026-01-02 03:10:00 UTC)");
  EXPECT_THAT(shown.overview.TextAt("why"), has_end);
  EXPECT_THAT(shown.why, has_end);
}

TEST_P(NodeViewTest, AChangeIsWaitingWhateverItsReason) {
  for (Condition each : OfEachReason()) {
    for (const bool awaits_pods : {false, true}) {
      // These always await pods, or never.
      if (awaits_pods ? each.reason == Reason::kApiChanging
                      : each.reason.properties().waits_for_pods)
        continue;
      SCOPED_TRACE(each.reason.name());
      each.blocks = true;
      each.cause = Cause::kTransition;
      each.remedy = Remedy::kWait;
      each.awaits_pods = awaits_pods;
      const Shown shown = Show({each});
      EXPECT_FALSE(shown.gpu.faulty);
      EXPECT_EQ(Counts(shown), "0 1 0 0");
      EXPECT_THAT(shown.why, testing::Not(HasSubstr("its GPU is Unhealthy")));
      ExpectEverywhere(shown, each.next_step);
      for (const std::string& text : {shown.status, shown.overview.TextAt("why"), shown.why})
        EXPECT_EQ(text.contains("kubectl delete pod -n ml p"), awaits_pods) << text;
    }
  }
}

TEST_P(NodeViewTest, AConditionThatDoesNotBlockIsNeverBroken) {
  for (const Condition& each : OfEachReason()) {
    SCOPED_TRACE(each.reason.name());
    const ReasonProperties& reason = each.reason.properties();
    const bool degrades = reason.severity == Severity::kDegraded;
    const Shown shown = Show({each}, degrades);
    EXPECT_EQ(Counts(shown), degrades ? "0 0 0 1" : "0 0 0 0");
    EXPECT_THAT(shown.status, HasSubstr(each.next_step));
    EXPECT_THAT(shown.why, HasSubstr(each.next_step));
    if (degrades) ExpectEverywhere(shown, "is degraded");
    if (reason.severity != Severity::kNote && each.reason != Reason::kConfigWarning)
      ExpectEverywhere(shown, each.next_step);
  }
}

TEST_P(NodeViewTest, AFenceOrAWaitDoesNotHideAFault) {
  const Condition fence{.reason = Reason::kFenced,
                        .next_step = "unfence-it",
                        .blocks = true,
                        .cause = Cause::kOperator};
  const Condition reset{.reason = Reason::kResetWaits,
                        .blocks = true,
                        .cause = Cause::kTransition,
                        .remedy = Remedy::kWait,
                        .awaits_pods = true};
  const Condition fault{.reason = Reason::kGpuHangs,
                        .next_step = "reset-it",
                        .blocks = true,
                        .remedy = Remedy::kReset};
  EXPECT_EQ(Counts(Show({fence})), "1 0 1 0");
  ExpectEverywhere(Show({fence}), "is fenced");
  ExpectEverywhere(Show({fence}), "unfence-it");
  EXPECT_EQ(Counts(Show({fence, reset})), "1 0 1 0");
  for (const Condition& first : {fence, reset}) {
    EXPECT_EQ(Counts(Show({first, fault})), "1 0 0 0");
    ExpectEverywhere(Show({first, fault}), "reset-it");
  }
}

TEST_P(NodeViewTest, ATransitionThatNeedsAnOperatorIsNotWaiting) {
  for (const Reason::Id reason : {Reason::kLegacyHookFails, Reason::kStaleClaim}) {
    const Shown shown = Show(
        {{.reason = reason, .next_step = "act-now", .blocks = true, .cause = Cause::kTransition}});
    EXPECT_EQ(Counts(shown), "1 0 0 0");
    ExpectEverywhere(shown, "is Unhealthy");
    ExpectEverywhere(shown, "act-now");
    EXPECT_THAT(shown.why, testing::Not(HasSubstr("delete")));
  }
}

INSTANTIATE_TEST_SUITE_P(BothApis, NodeViewTest, testing::Bool());

TEST(AwaitedPods, OnlyValidNamesGetIntoACommand) {
  const std::vector<std::string> pods = {"b/x", "a/y", "a/z", "a/--all", "a/$(id)", "uid"};
  EXPECT_EQ(
      report::DeletePodsClause(pods),
      "; to delete 3 of the 6 pods: `kubectl delete pod -n a y z`, `kubectl delete pod -n b x`");
}

}  // namespace
}  // namespace ndp::kubectl
