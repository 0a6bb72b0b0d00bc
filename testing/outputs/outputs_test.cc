// What each output does with each reason and target. tests/golden/conditions.txt has the table, and
// NDP_UPDATE_GOLDEN=1 rewrites it. Review each cell that changes.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <fstream>
#include <iterator>
#include <map>

#include "agent/events.h"
#include "base/text.h"
#include "cli/doctor_checks.h"
#include "doc/json.h"
#include "doc/yaml.h"
#include "kubectl/fleet_reports.h"
#include "kubectl/migrate/check.h"
#include "kubectl/why/why.h"
#include "ledger/describe.h"
#include "report/eviction_rule.h"
#include "report/json.h"
#include "resources/build.h"
#include "selftest/conditions.h"
#include "status/summary.h"
#include "testing/captured_output.h"
#include "testing/manual_clock.h"
#include "testing/test_machine.h"

namespace ndp {
namespace {

using report::NodeReport;

constexpr char kResource[] = "nvidia.com/gpu";
constexpr char kMessage[] = "it happened";
constexpr char kLegend[] =
    R"(# Written by testing/outputs/outputs_test.cc. The node has two GPUs, and a pod holds the first.
# A cell has one letter for each target of the condition: the node, the resource, the first GPU.
# status, overview, why: b broken, d degraded, w warning, - at most a note
# page: r red, y yellow, - green
# event, evicts: x yes. A condition that blocks has the remedy "reset"
# doctor, selftest, check: x the command fails
# alert: the rule that names the reason
)";

std::string TextOfFile(const std::string& path) {
  std::ifstream in(path);
  return {std::istreambuf_iterator<char>(in), {}};
}

// By the name of a reason.
std::map<std::string, std::string> AlertsOfChart() {
  const doc::Value file =
      doc::ParseYaml(TextOfFile(NDP_SOURCE_DIR "/deploy/chart/files/alerts.yaml")).value();
  std::map<std::string, std::string> alerts;
  for (const doc::Value& rule : file.At("groups").items().at(0).At("rules").items()) {
    const std::string expression = rule.TextAt("expr"), alert = rule.TextAt("alert");
    const auto parts = Split(expression, '"');
    for (std::size_t i = 1; i < parts.size(); ++i) {
      if (!parts[i - 1].ends_with("reason=") && !parts[i - 1].ends_with("reason=~")) continue;
      for (const std::string_view reason : Split(parts[i], '|'))
        EXPECT_EQ(alerts.emplace(reason, alert).first->second, alert) << reason;
    }
  }
  return alerts;
}

NodeReport ReportWith(const Condition& condition, bool degraded) {
  const config::Settings settings;
  auto machine = std::make_shared<inventory::MachineState>(TestMachine({TestGpu(0), TestGpu(1)}));
  machine->gpus[0].degraded = degraded;
  const std::shared_ptr<const inventory::MachineState> shared = machine;
  const ManualClock clock;
  Conditions conditions(clock, /*logs=*/false);
  conditions.Report(ConditionSource::kGpu, {condition});
  resources::PodDevices pods;
  pods.Add(kResource, "GPU-0", "u1");
  const auto offered = resources::Build(settings, *machine, {}).value();
  const resources::Inputs in{settings, shared, pods, offered, conditions};
  const ledger::Ledger rows = ledger::BuildLedger(in, true, {});
  NodeReport node = ledger::Describe(rows, conditions, {{"u1", "ml/p"}});
  node.driver.open = true;
  node.resources = {{.name = kResource, .capacity = 2}};
  report::ResourceReport& resource = node.resources[0];
  for (const auto& [target, row] : rows.devices)
    ++(row.blocked_by.empty() ? resource.healthy : resource.unhealthy[row.blocked_by.name()]);
  node.summary = status::Summary(node);
  return report::FromJson(report::ToJson(node)).value();
}

char InStatus(const NodeReport& node) {
  if (node.conditions[0].blocks && !node.summary.starts_with("2 GPUs, 2 healthy")) return 'b';
  if (node.summary.contains("GPU 0 is degraded")) return 'd';
  return node.summary == status::CountSentence(node) ? '-' : 'w';
}

char InOverview(const NodeReport& node) {
  static const doc::Value ready =
      *doc::ParseYaml("status: {conditions: [{type: Ready, status: 'True'}]}");
  kubectl::Fleet fleet;
  kubectl::NodeGpus& gpus = fleet.nodes.emplace_back(ready);
  gpus.resources[kResource] = {.capacity = 2, .allocatable = node.resources[0].healthy};
  kubectl::AddReport({.report = node}, gpus);
  std::string json;
  kubectl::PrintFleetJson(fleet, [&json](std::string_view text) { json += text; });
  const doc::Value row = doc::ParseJson(json).value().At("nodes").items().at(0);
  if (!row.TextAt("why").contains(kMessage)) return '-';
  if (node.conditions[0].blocks && gpus.allocatable() < 2) return 'b';
  return row.TextAt("degraded") == "0" ? 'w' : 'd';
}

char InWhy(const NodeReport& node) {
  static const doc::Value pod = *doc::ParseYaml(R"(
      metadata: {namespace: ml, name: p, uid: u1}
      spec: {nodeName: n1, containers: [{resources: {limits: {nvidia.com/gpu: 1}}}]}
      status: {phase: Running})");
  const std::string text = kubectl::ExplainPod({.pod = pod, .plugin = {.report = node}}).text;
  if (text.contains("Unhealthy")) return 'b';
  if (text.contains("is degraded")) return 'd';
  return text.contains("nothing is wrong") ? '-' : 'w';
}

char OnPage(const NodeReport& node) {
  const report::Tone tone = status::NodeTone(node);
  if (tone == report::Tone::kGood) return '-';
  return tone == report::Tone::kBad ? 'r' : 'y';
}

char Mark(bool yes) { return yes ? 'x' : '-'; }

char InDoctor(const NodeReport& node) {
  cli::Examination exam{.status = node};
  cli::CheckConfiguration(exam);
  cli::CheckPlugin(exam);
  return Mark(
      std::ranges::count(exam.findings, cli::Finding::Level::kFailure, &cli::Finding::level) > 0);
}

char InSelftest(const NodeReport& node) {
  const CapturedOutput lines(stdout);
  selftest::Checklist list(/*json=*/false, /*colour=*/false);
  list.AddKernel({selftest::Outcome::kPassed, "GPU 1 kernel", "passed"});
  selftest::AddConditions(node, list);
  return Mark(list.Finish() != 0);
}

struct Output {
  std::string_view name;
  char (*letter)(const NodeReport& node);
};
constexpr Output kOutputs[] = {
    {"status", InStatus},
    {"overview", InOverview},
    {"why", InWhy},
    {"page", OnPage},
    {"event", [](const NodeReport& node) { return Mark(!agent::EventsOf(node, "n1").empty()); }},
    {"evicts", [](const NodeReport& node) { return Mark(report::BreaksGpu(node.conditions[0])); }},
    {"doctor", InDoctor},
    {"selftest", InSelftest},
    {"check",
     [](const NodeReport& node) { return Mark(!kubectl::WhyItCannotServe(node, {}).empty()); }}};

// By the name of the output.
std::map<std::string_view, std::string> CellsOf(const Reason& reason, bool blocks, bool degrades) {
  std::map<std::string_view, std::string> cells;
  for (const Target& target : {Target{}, Target{.resource = kResource}, Target{.gpu = "GPU-0"}}) {
    const NodeReport node = ReportWith({.target = target,
                                        .reason = reason,
                                        .message = kMessage,
                                        .blocks = blocks,
                                        .remedy = blocks ? Remedy::kReset : Remedy::kNone},
                                       degrades && !target.gpu.empty());
    for (const Output& output : kOutputs) cells[output.name] += output.letter(node);
  }
  return cells;
}

std::vector<Reason> AllReasons() {
  std::vector<Reason> all = {Reason::Named("OfALaterRelease")};
  for (int id = Reason::kOfOtherRelease + 1; id < Reason::kCount; ++id)
    all.emplace_back(static_cast<Reason::Id>(id));
  return all;
}

TEST(OutputsTest, TheViewsAgreeAndEachConditionHasItsGoldenRow) {
  std::map<std::string, std::string> alerts = AlertsOfChart();
  std::string table = kLegend;
  for (const bool blocks : {false, true}) {
    table += fmt::format("\n{:24}", blocks ? "BLOCKS" : "DOES NOT BLOCK");
    for (const Output& output : kOutputs) table += fmt::format("{:9}", output.name);
    table += "alert\n";
    for (const Reason& reason : AllReasons()) {
      const std::string& alert = alerts[reason.name()];
      auto cells = CellsOf(reason, blocks, alert == "NdpGpuDegraded");
      EXPECT_EQ(cells["overview"], cells["status"]) << reason;
      EXPECT_EQ(cells["why"], cells["status"]) << reason;
      table += fmt::format("{:24}", reason.name());
      for (const Output& output : kOutputs) table += fmt::format("{:9}", cells[output.name]);
      table += (alert.empty() ? "-" : alert) + "\n";
    }
  }
  const std::string golden = NDP_SOURCE_DIR "/tests/golden/conditions.txt";
  if (std::getenv("NDP_UPDATE_GOLDEN") != nullptr) std::ofstream(golden) << table;
  EXPECT_EQ(TextOfFile(golden), table);
}

TEST(OutputsTest, TheAlertsAreThoseOfTheCatalogue) {
  std::map<std::string, std::string> alerts;
  for (const Reason& reason : AllReasons()) {
    if (!reason.properties().alert.empty()) alerts[reason.name()] = reason.properties().alert;
  }
  EXPECT_EQ(AlertsOfChart(), alerts);
}

TEST(OutputsTest, AConfigurationThatOnlyWaitsIsANote) {
  const NodeReport node = ReportWith(
      {.reason = Reason::kConfigWarning, .message = kMessage, .remedy = Remedy::kWait}, false);
  for (const Output& output : kOutputs) EXPECT_EQ(output.letter(node), '-') << output.name;
}

TEST(OutputsTest, TheCatalogueSuppliesAMissingNextStep) {
  Condition condition{.target = {.gpu = "GPU-1"}, .reason = Reason::kRowRemapPending};
  const NodeReport node = ReportWith(condition, false);
  EXPECT_EQ(node.conditions[0].next_step, "reset the GPU: ndp reset 1");
  EXPECT_EQ(node.summary, "2 GPUs, 2 healthy, 1 free. A row remapping needs a reset (GPU 1).");
  condition.next_step = "its own";
  EXPECT_EQ(ReportWith(condition, false).conditions[0].next_step, "its own");
}

TEST(OutputsTest, OneSilentGpuIsNotAFailureOfTheDriver) {
  const Condition silent{
      .target = {.gpu = "GPU-1"}, .reason = Reason::kDriverUnavailable, .blocks = true};
  EXPECT_EQ(ReportWith(silent, false).summary,
            "2 GPUs, 1 healthy, 0 free. GPU 1 is waiting for the driver.");
}

}  // namespace
}  // namespace ndp
