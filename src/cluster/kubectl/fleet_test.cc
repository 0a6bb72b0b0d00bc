#include "kubectl/fleet.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/json.h"
#include "doc/yaml.h"
#include "kubectl/node_view.h"

namespace ndp::kubectl {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;
using testing::Pair;

NodeGpus Node(const std::string& name, int capacity, int allocatable,
              const std::string& more = "") {
  return NodeGpus(*doc::ParseYaml(
      "metadata: {name: " + name + ", labels: {nvidia.com/gpu-H100-80GB-HBM3.count: '8'}}\n" +
      "status:\n" + "  capacity: {cpu: 64, nvidia.com/gpu: '" + std::to_string(capacity) + "'}\n" +
      "  allocatable: {nvidia.com/gpu: '" + std::to_string(allocatable) + "'}\n" +
      "  conditions:\n  - {type: Ready, status: 'True'}\n" + more));
}

std::string FleetText(Fleet fleet, bool all, std::size_t width) {
  std::string out;
  PrintFleet(fleet, all, width, [&out](std::string_view text) { out += text; });
  return out;
}

std::string FleetJson(Fleet fleet) {
  std::string out;
  PrintFleetJson(fleet, [&out](std::string_view text) { out += text; });
  return out;
}

TEST(Fleet, RequestAsTheSchedulerCountsIt) {
  const auto request = [](const std::string& spec) {
    return RequestOf(*doc::ParseYaml("spec: " + spec));
  };
  const auto container = [](const std::string& gpus) {
    return "{resources: {limits: {cpu: 1, nvidia.com/gpu: " + gpus + "}}}";
  };
  EXPECT_THAT(request("{containers: [" + container("1") + ", " + container("'2'") + ", {}]}"),
              ElementsAre(Pair("nvidia.com/gpu", 3)));
  EXPECT_THAT(request("{initContainers: [" + container("4") + ", " + container("3") +
                      "], containers: [" + container("1") + "]}"),
              ElementsAre(Pair("nvidia.com/gpu", 4)));
  // A sidecar goes on running.
  EXPECT_THAT(request("{initContainers: [{restartPolicy: Always, resources: {limits: "
                      "{nvidia.com/gpu: 2}}}, " +
                      container("3") + "], containers: [" + container("1") + "]}"),
              ElementsAre(Pair("nvidia.com/gpu", 5)));
  EXPECT_THAT(request("{containers: [" + container("0") + "]}"), ElementsAre());
}

TEST(Fleet, WhatNeedsAttentionComesFirst) {
  Fleet fleet;
  fleet.nodes = {Node("a", 8, 8),
                 Node("b", 8, 7,
                      "  - {type: GPUHealthy, status: 'False', message: 'GPU 5: XID "
                      "79. Next step: reset the GPU'}\n"),
                 Node("c", 0, 0)};
  for (const char* phase : {"Running", "Succeeded"}) {
    CountPod(*doc::ParseYaml("spec: {nodeName: b, containers: [{resources: {limits: "
                             "{nvidia.com/gpu: 4}}}]}\nstatus: {phase: " +
                             std::string(phase) + "}"),
             fleet);
  }
  EXPECT_EQ(fleet.nodes[1].Free("nvidia.com/gpu"), 3);
  EXPECT_EQ(
      FleetText(fleet, false, 0),
      "NODE  MODEL           GPUS  ALLOCATABLE  USED  BROKEN  WHY\n"
      "c     H100-80GB-HBM3     8            0     0       8\n"
      "b     H100-80GB-HBM3     8            7     4       1  GPU 5: XID 79. Next step: reset "
      "the GPU\n"
      "a     H100-80GB-HBM3     8            8     0       0\n");
  EXPECT_EQ(FleetText(fleet, false, 60),
            "GPU nodes: 3, 2 with problems. Devices: 15 allocatable, 4 in\nuse, 9 broken.\n\n"
            "NODE  MODEL           GPUS  ALLOCATABLE  USED  BROKEN\n"
            "c     H100-80GB-HBM3     8            0     0       8\n"
            "b     H100-80GB-HBM3     8            7     4       1\n"
            "    GPU 5: XID 79. Next step: reset the GPU\n"
            "a     H100-80GB-HBM3     8            8     0       0\n");
  EXPECT_THAT(
      doc::ToJson(doc::ParseJson(FleetJson(fleet)).value()),
      HasSubstr(R"("resources":{"nvidia.com/gpu":{"capacity":8,"allocatable":7,"used":4}})"));
}

TEST(Fleet, GpusThatHaveLeftTheCapacityAreStillInUse) {
  Fleet fleet;
  fleet.nodes = {Node("a", 8, 8), Node("c", 8, 8)};
  for (const std::string node : {"", "a", "b", "d"}) {
    CountPod(*doc::ParseYaml("spec: {nodeName: '" + node +
                             "', containers: [{resources: {limits: {nvidia.com/gpu: 1, "
                             "nvidia.com/gpu.shared: 2, nvidia.com/card: 4}}}]}"),
             fleet);
  }
  EXPECT_EQ(fleet.nodes[0].used, 3);
  EXPECT_EQ(fleet.nodes[0].Free("nvidia.com/gpu"), 7);
  EXPECT_EQ(fleet.nodes[0].resources.size(), 1U);
  EXPECT_EQ(fleet.nodes[1].used, 0);
}

TEST(Fleet, JsonIsIndentedAsOneDocument) {
  Fleet fleet;
  for (std::size_t count = 0; count < 3; ++count) {
    const std::string text = FleetJson(fleet);
    const doc::Value document = doc::ParseJson(text).value();
    EXPECT_EQ(text, doc::ToJson(document, 2) + "\n");
    EXPECT_EQ(document.At("nodes").items().size(), count);
    EXPECT_EQ(document.At("unknown").items().size(), count);
    fleet.nodes.push_back(Node("n", 8, 7));
    fleet.unknown.emplace_back("two\n\"lines\"");
  }
}

TEST(Fleet, ANodeIsNotHealthyIfAllItsDevicesWaitOrItsPodsAreOutdated) {
  Fleet fleet;
  fleet.nodes.emplace_back(Node("all", 8, 0)).reported = ReportedCounts{.held = 8};
  fleet.nodes.emplace_back(Node("one", 8, 7)).reported = ReportedCounts{.held = 1};
  EXPECT_THAT(FleetText(fleet, false, 100), testing::StartsWith("GPU nodes: 2, 1 with problems."));
  fleet.nodes[1].reported_waits = {
      {.impact = Impact::kHeld, .reason = Reason::kOutdatedAllocation, .messages = {"outdated"}}};
  EXPECT_THAT(FleetText(fleet, false, 100), testing::StartsWith("GPU nodes: 2, 2 with problems."));
}

TEST(Fleet, HealthyNodesAreSummedByApiUnlessTheyWaitForPods) {
  Fleet fleet;
  fleet.nodes.assign(40, Node("n", 8, 8));
  for (NodeGpus& node : fleet.nodes) node.reported.emplace();
  fleet.nodes[0].uses_dra = true;
  NodeGpus& moved = fleet.nodes.emplace_back(Node("x", 8, 7));
  moved.uses_dra = true;
  moved.resources["nvidia.com/gpu"].held = 1;
  moved.reported = ReportedCounts{.held = 1};
  EXPECT_EQ(FleetText(fleet, false, 100),
            "GPU nodes: 41, all healthy. Devices: 327 allocatable, 0 in use, 1 waiting for pods, 0 "
            "broken.\n\n"
            "NODE              MODEL           GPUS  ALLOCATABLE  USED  BROKEN  API\n"
            "x                 H100-80GB-HBM3     8            7     0       0  dra\n"
            "    1 device waits for pods from before the change\n"
            "39 healthy nodes  H100-80GB-HBM3   312          312     0       0  device-plugin\n"
            "1 healthy node    H100-80GB-HBM3     8            8     0       0  dra\n");
  EXPECT_THAT(
      FleetText(fleet, false, 70),
      HasSubstr("1 healthy node       8            8     0       0  dra\n    H100-80GB-HBM3\n"));
}

TEST(Fleet, TheWorstFaultComesFirstAndAFenceLast) {
  report::NodeReport node;
  const auto add = [&node](unsigned gpu, const Reason& reason, const char* text, Remedy remedy) {
    report::ConditionReport& fault = node.conditions.emplace_back();
    fault.index = gpu;
    fault.reason = reason;
    fault.message = text;
    fault.remedy = remedy;
    fault.blocks = true;
    if (reason == Reason::kFenced) fault.cause = Cause::kOperator;
  };
  add(2, Reason::kFenced, "fenced", Remedy::kNone);
  add(0, Reason::kMaintenance, "busy", Remedy::kWait);
  add(1, Reason::kGpuMissing, "missing", Remedy::kNone);
  add(2, Reason::kRecoveryAction, "reset", Remedy::kReset);
  add(3, Reason::kGpuLost, "lost", Remedy::kReboot);
  const NodeView view = ViewOf(node);
  std::vector<std::string> texts;
  for (const NodeFinding& each : view.findings) texts.push_back(each.Text());
  EXPECT_THAT(texts, ElementsAre("GPU 3: lost", "GPU 2: reset", "GPU 1: missing", "GPU 0: busy",
                                 "GPU 2: fenced"));
}

TEST(Fleet, ManyHealthyNodesAreOneRow) {
  Fleet fleet;
  fleet.nodes.assign(5000, Node("n", 8, 8));
  for (NodeGpus& node : fleet.nodes) node.reported.emplace();
  fleet.nodes.push_back(Node("x", 8, 6));
  fleet.knows_used = false;
  EXPECT_EQ(FleetText(fleet, false, 100),
            "GPU nodes: 5001, 1 with problems. Devices: 40006 allocatable, 2 broken.\n\n"
            "NODE                MODEL            GPUS  ALLOCATABLE  USED  BROKEN  WHY\n"
            "x                   H100-80GB-HBM3      8            6     ?       2\n"
            "5000 healthy nodes  H100-80GB-HBM3  40000        40000     ?       0\n");
  EXPECT_THAT(FleetText(fleet, true, 100), HasSubstr("\nn     H100-80GB-HBM3     8"));
}

}  // namespace
}  // namespace ndp::kubectl
