// Crosses the report of each kind of node with each known error and each phase of a pod. No step
// may ask for what is already so, or for what cannot help on that node.
// tests/integration/test_why_kinds.py records the reports.
#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <fstream>
#include <iterator>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/text.h"
#include "doc/json.h"
#include "doc/yaml.h"
#include "kubectl/fleet_reports.h"
#include "kubectl/why/known_errors.h"
#include "kubectl/why/why.h"
#include "report/json.h"

namespace ndp::kubectl {
namespace {

using Reports = std::map<std::string, report::NodeReport>;

Reports RecordedReports() {
  std::ifstream file(NDP_SOURCE_DIR "/tests/golden/kinds.json");
  const doc::Value kinds = *doc::ParseJson(std::string(std::istreambuf_iterator<char>(file), {}));
  Reports reports;
  for (const auto& kind : kinds.entries())
    reports[std::string(kind.key)] = *report::FromJson(kind.value);
  return reports;
}

// A pod that requests one device, with the event that it has. All arguments are YAML.
PodFacts Scene(const std::string& spec, const std::string& status, const std::string& event = "{}",
               const std::string& resource = "nvidia.com/gpu") {
  PodFacts facts;
  facts.pod = *doc::ParseYaml(
      fmt::format("metadata: {{name: p, namespace: ml, uid: u1}}\nstatus: {{{}}}\n"
                  "spec: {{{} containers: [{{name: c, resources: {{limits: {{{}: 1}}}}}}]}}",
                  status, spec, resource));
  facts.events = {*doc::ParseYaml(event)};
  facts.runtimes = {"nvidia"};
  return facts;
}

// The pods whose message matches the pattern, in each phase in which they can have it.
std::vector<PodFacts> ScenesOf(ErrorSource source, std::string_view pattern,
                               const std::string& spec) {
  std::string words;
  for (const std::string_view choices : Split(pattern, '&'))
    words += fmt::format("{} ", Split(choices, '|').front());
  if (source == ErrorSource::kAdmission) words += "nvidia.com/gpu";
  const std::string message = "message: " + doc::ToJson(words);
  const auto pending = [&](const char* reason) {
    return Scene(spec, "phase: Pending", fmt::format("{{reason: {}, {}}}", reason, message));
  };
  if (source == ErrorSource::kClaim) return {pending("FailedPrepareDynamicResources")};
  if (source == ErrorSource::kAdmission) {
    const std::string status = "phase: Failed, reason: UnexpectedAdmissionError, " + message;
    return {Scene(spec, status), Scene(spec, status, "{reason: Started}")};
  }
  const std::string ended =
      fmt::format("{{terminated: {{exitCode: 1, reason: {}, {}}}}}",
                  source == ErrorSource::kRuntime ? "StartError" : "Error", message);
  std::vector<PodFacts> scenes = {
      Scene(spec, "phase: Failed, containerStatuses: [{name: c, state: " + ended + "}]"),
      Scene(spec, "phase: Running, containerStatuses: [{name: c, lastState: " + ended +
                      ", state: {waiting: {reason: CrashLoopBackOff}}}]")};
  if (source == ErrorSource::kRuntime) scenes.push_back(pending("FailedCreatePodSandBox"));
  return scenes;
}

std::vector<PodFacts> AllScenes() {
  std::vector<PodFacts> scenes;
  for (const std::string spec :
       {"nodeName: n1,", "nodeName: n1, runtimeClassName: nvidia, hostUsers: false,"}) {
    for (const auto& [source, pattern] : KnownErrorPatterns())
      std::ranges::move(ScenesOf(source, pattern, spec), std::back_inserter(scenes));
    for (const std::string phase : {"Pending", "Running", "Succeeded", "Failed", "Unknown"}) {
      scenes.push_back(Scene(spec, "phase: " + phase));
      scenes.push_back(scenes.back());
      scenes.back().pod.Find("metadata")->Set("deletionTimestamp", "2026-01-01T00:00:00Z");
    }
  }
  for (const char* resource : {"nvidia.com/gpu", "nvidia.com/mig-1g.10gb"}) {
    scenes.push_back(Scene("", "phase: Pending, conditions: [{type: PodScheduled, message: 0/1}]",
                           "{}", resource));
  }
  return scenes;
}

Answer AnswerOn(const report::NodeReport& node, PodFacts& facts) {
  if (!facts.pod.At("spec").TextAt("nodeName").empty()) {
    facts.plugin.report = node;
    return ExplainPod(facts);
  }
  NodeGpus counts{doc::Value()};
  counts.name = "n1";
  counts.ready = true;
  counts.resources["nvidia.com/gpu"] = {.capacity = 1, .allocatable = 1, .used = 1};
  AddReport({.report = node}, counts);
  facts.fleet.emplace().nodes = {counts};
  facts.reports = {{"n1", node}};
  return ExplainPod(facts);
}

// The options behind the chart values and environment variables that steps name.
const std::map<std::string_view, std::string_view> kOptionOfName = {
    {"deviceListStrategy", "device-list-strategy"},
    {"deviceIDStrategy", "device-id-strategy"},
    {"compatWithCPUManager", "pass-device-specs"},
    {"PASS_DEVICE_SPECS", "pass-device-specs"},
    {"MIG_STRATEGY", "mig-strategy"},
    {"devicePlugin.env.CDI_DISABLE_HOOKS", "cdi-disable-hooks"},
    // The report does not have these.
    {"devicePlugin.env.NVIDIA_VISIBLE_DEVICES", ""},
    {"NCCL_NVLS_ENABLE", ""},
    {"NVreg_NvLinkDisable", ""},
    {"--compute-mode", ""},
    {"--output", ""},
    {"--runtime", ""},
    {"-c", ""}};

// What is wrong with the step on this node.
std::vector<std::string> FaultsOf(std::string_view step, const report::NodeReport& node) {
  const auto has = [&node](std::string_view option, std::string_view value) {
    return doc::ToJson(node.settings.At(option).At("value")).contains(value);
  };
  std::vector<std::string> faults;
  for (const std::string_view word : Split(step, ' ')) {
    const auto parts = Split(word, '=');
    if (parts.size() != 2) continue;
    const std::string_view value = parts[1].substr(0, parts[1].find_first_of(",.;:`"));
    if (!kOptionOfName.contains(parts[0])) {
      faults.push_back(fmt::format("kOptionOfName lacks {}", parts[0]));
    } else if (const auto option = kOptionOfName.at(parts[0]);
               !option.empty() && has(option, value)) {
      faults.push_back(fmt::format("{} is set", word));
    }
  }
  const report::DeviceListReport& list = *node.device_list;
  const std::string root = node.settings.At("driver-root").TextAt("value");
  const bool needs_hooks = node.driver.platform == "tegra" || node.driver.platform == "wsl";
  const bool uses_runtime = list.strategy == "envvar" || list.strategy == "volume-mounts";
  const bool has_mig = node.gpus.front().mig.has_value();
  const std::pair<std::string, bool> useless[] = {
      {"deviceListStrategy=" + list.strategy, true},
      {"deviceListStrategy=auto", node.uses_dra},
      {"deviceListStrategy=cdi-mounts", needs_hooks || !uses_runtime},
      {"deviceListStrategy=driver-mounts", needs_hooks},
      {"deviceIDStrategy=index", list.ids_by_index || !uses_runtime},
      {"compatWithCPUManager", list.passes_nodes},
      {"PASS_DEVICE_SPECS", list.passes_nodes},
      {"add no-gke-files", has("cdi-feature-flags", "no-gke-files")},
      {"set `runtimeClassName: nvidia`", list.nvidia_is_default || !uses_runtime},
      {" install NVIDIA's container toolkit", list.has_toolkit},
      {"install the driver on the node itself", root == "/"},
      {"nvidia-modprobe", node.driver.platform == "wsl"},
      {"install the package ndp", root == "/run/nvidia/driver" || node.uses_dra},
      {"install the package ndp on the node:", root != "/"},
      {"needs migStrategy mixed", true},
      {"MIG_STRATEGY", !has_mig},
      {"MIG layout", !has_mig}};
  for (const auto& [words, is_useless] : useless) {
    if (is_useless && fmt::format(" {}", step).contains(words))
      faults.push_back(fmt::format("\"{}\" cannot help", words));
  }
  return faults;
}

TEST(Steps, FitEachKindOfNode) {
  const Reports reports = RecordedReports();
  ASSERT_GE(reports.size(), 20U);
  std::vector<PodFacts> scenes = AllScenes();
  std::set<std::string> seen;  // many kinds have equal reports
  for (const auto& [kind, node] : reports) {
    if (!seen.insert(doc::ToJson(report::ToJson(node))).second) continue;
    std::set<std::string> steps;
    for (PodFacts& facts : scenes) steps.insert(AnswerOn(node, facts).next_step);
    EXPECT_GE(steps.size(), 40U) << kind;
    for (const std::string& step : steps)
      EXPECT_THAT(FaultsOf(step, node), testing::IsEmpty()) << kind << ": " << step;
  }
}

TEST(Steps, KeepTheirConditionsWithoutTheFacts) {
  const report::NodeReport older =
      *report::FromJson(*doc::ParseYaml("{gpus: [{}], deviceList: {strategy: envvar}}"));
  std::string steps;
  for (PodFacts& facts : AllScenes()) steps += AnswerOn(older, facts).next_step + "\n";
  for (const char* words :
       {"if it sees no GPU, set `runtimeClassName: nvidia`", "unless a pod installs the driver",
        "set deviceIDStrategy=index", "install NVIDIA's container toolkit",
        "If NVIDIA's runtime serves the pod", "needs migStrategy mixed"})
    EXPECT_TRUE(steps.contains(words)) << words;
}

TEST(Steps, NameTheOperatorsValuesAgainstLostAccess) {
  const report::NodeReport node =
      *report::FromJson(*doc::ParseYaml("{gpus: [{}], deviceList: {strategy: envvar}, settings: "
                                        "{deployed-by: {value: gpu-operator}}}"));
  for (PodFacts& facts :
       ScenesOf(ErrorSource::kProgram, "initialize nvml&unknown error", "nodeName: n1,")) {
    EXPECT_THAT(AnswerOn(node, facts).next_step,
                testing::EndsWith("=true in devicePlugin.env of the GPU Operator's values"));
  }
}

TEST(Steps, NameNoStrategyOfNdpInTheOperator) {
  const auto expect_none = [](const std::string& step) {
    EXPECT_THAT(step, testing::Not(testing::ContainsRegex("=auto|cdi-mounts|driver-mounts")));
  };
  for (const char* strategy : {"envvar", "volume-mounts", "'cdi-annotations, cdi-cri'"}) {
    const report::NodeReport node = *report::FromJson(*doc::ParseYaml(fmt::format(
        "{{gpus: [{{}}], deviceList: {{strategy: {}}}, settings: {{deployed-by: {{value: "
        "gpu-operator}}}}}}",
        strategy)));
    for (PodFacts& facts : AllScenes()) expect_none(AnswerOn(node, facts).next_step);
  }
  // The Operator's own pod does not start, so there is no report.
  for (PodFacts& facts : AllScenes()) {
    doc::Value& spec = *facts.pod.Find("spec");
    spec.Set("containers", *doc::ParseYaml("[{name: nvidia-device-plugin}]"));
    spec.Set("initContainers", *doc::ParseYaml("[{name: toolkit-validation}]"));
    expect_none(ExplainPod(facts).next_step);
  }
}

TEST(Steps, ForError802FitWhatTheNodeReports) {
  using Names = std::vector<std::string>;
  const std::string board = "gpus: [{}, {}, {}, {}, {}, {}, {}, {}]";
  const auto with = [](const char* reason) {
    return fmt::format(", conditions: [{{reason: {}, gpu: GPU-9}}]", reason);
  };
  const std::pair<std::string, Names> rows[] = {
      {"gpus: []", {"fabricmanager", "NvLinkDisable", "conf-compute"}},
      {"gpus: [{computeCapability: '9.0'}]", {"fabricmanager", "NvLinkDisable", "conf-compute"}},
      {"gpus: [{computeCapability: '12.0'}]", {"conf-compute"}},
      {"gpus: [{}]" + with("ConfidentialNotReady"), {"conf-compute"}},
      {"gpus: [{}]" + with("NotInFabric"), {"fabricmanager", "NvLinkDisable"}},
      {"gpus: [{}]" + with("NoNvLinks"), {"fabricmanager"}},
      {board, {"fabricmanager", "conf-compute"}},
      {board + with("NotInFabric"), {"fabricmanager"}}};
  for (const auto& [report, expected] : rows) {
    PodFacts facts = ScenesOf(ErrorSource::kProgram, "cuda error 802", "nodeName: n1,").back();
    const std::string step =
        AnswerOn(*report::FromJson(*doc::ParseYaml("{" + report + "}")), facts).next_step;
    Names named = {"fabricmanager", "NvLinkDisable", "conf-compute"};
    std::erase_if(named, [&step](const std::string& name) { return !step.contains(name); });
    EXPECT_EQ(named, expected) << report << ": " << step;
  }
}

}  // namespace
}  // namespace ndp::kubectl
