#include "status/status_text.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "report/advice_text.h"
#include "status/summary.h"
#include "status/topology_text.h"
#include "testing/result_matchers.h"
#include "testing/test_report.h"

namespace ndp::status {
namespace {

using ::testing::AllOf;
using ::testing::HasSubstr;

std::string SummaryOf(std::string_view json) { return Summary(TestReport(json)); }

TEST(SummaryTest, SaysHowManyGpusAreHealthyAndFreeAndWhatTheOthersNeed) {
  EXPECT_EQ(SummaryOf(R"({"gpus": [
    {"index": 0, "state": "available", "availability": "all", "occupancy": "free"},
    {"index": 1, "state": "partly available", "availability": "some", "occupancy": "held",
     "inUse": 1, "pods": ["a/b"]}]})"),
            "2 GPUs, 2 healthy, 1 free. GPU 1 is partly healthy.");
  EXPECT_EQ(
      SummaryOf(R"({
    "gpus": [{"index": 0, "state": "available", "availability": "all", "occupancy": "free"},
             {"index": 1, "state": "needs a reset"}, {"index": 2, "state": "fenced", "fenced": true},
             {"index": 3, "state": "needs a reset"}],
    "unreadableGpus": [{"index": 2}, {"index": 4}]})"),
      "5 GPUs, 1 healthy, 1 free. GPU 4 is unreadable. GPUs 1, 3 need a reset. GPU 2 is fenced.");
}

TEST(SummaryTest, NamesWhatConcernsTheWholeNode) {
  EXPECT_EQ(SummaryOf(R"({"driver": {"error": "no library"}})"),
            "No GPUs. The driver cannot be used.");
  EXPECT_EQ(SummaryOf(R"({
    "gpus": [{"index": 0, "state": "waiting for MPS"}, {"index": 1, "state": "waiting for MPS"}],
    "driver": {"releasedSince": "T"}, "conditions": [{"reason": "ConfigInvalid"}],
    "resources": [{"name": "r", "registration": {"registered": false}}]})"),
            "2 GPUs, 0 healthy. r is not registered with the kubelet. The driver is released until "
            "`ndp resume`. The configuration is invalid. All are waiting for MPS.");
}

TEST(SummaryTest, SaysIfTheNodeDoesNotDoWhatIsConfigured) {
  const NodeReport node = TestReport(R"({
    "gpus": [{"index": 0, "state": "available", "availability": "all", "occupancy": "free"}],
    "resources": [{"healthy": 1}],
    "conditions": [{"reason": "MemoryLimitNotEnforced"}, {"reason": "MigLayoutRefused"}]})");
  EXPECT_EQ(Summary(node),
            "1 GPU, 1 healthy, 1 free. Memory limits are not enforced. The MIG layout is refused.");
  EXPECT_EQ(NodeTone(node), Tone::kWarn);
}

TEST(SummaryTest, HasTheEndOfARelease) {
  EXPECT_EQ(
      SummaryOf(
          R"({"driver": {"releasedSince": "T", "releasedUntil": "2026-01-02T03:10:00.120Z"}})"),
      "No GPUs. The driver is released until 2026-01-02 03:10:00 UTC.");
}

TEST(SummaryTest, ANodeMayHaveNoGpusOfItsOwn) {
  EXPECT_EQ(SummaryOf(R"({"driver": {"platform": "tegra"}, "resources": [{"healthy": 1}]})"),
            "All GPUs are one device, which is healthy.");
  EXPECT_EQ(SummaryOf(R"({"driver": {"platform": "unknown"}})"), "The GPUs are not known yet.");
  EXPECT_EQ(SummaryOf(R"({"driver": {"platform": "nvml"}})"), "No GPUs.");
}

TEST(SummaryTest, DevicesThatPodsHoldDoNotDescribeTheGpus) {
  const std::string held = R"("resources": [{"capacity": 2}]})";
  EXPECT_EQ(SummaryOf(R"({"driver": {"platform": "unknown", "error": "no library"},)" + held),
            "The GPUs are not known yet. The driver cannot be used.");
  EXPECT_EQ(SummaryOf(R"({"driver": {"platform": "nvml"},)" + held), "No GPUs.");
  EXPECT_EQ(SummaryOf(R"({"driver": {"platform": "wsl"},)" + held),
            "All GPUs are one device, which is not healthy.");
}

constexpr std::string_view kNode = R"({
  "summary": "3 GPUs, 2 healthy. GPU 1 needs a reset.", "time": "2026-01-02T03:10:00.000Z",
  "gpus": [
    {"index": 0, "uuid": "GPU-a", "name": "NVIDIA H100 80GB HBM3", "state": "available",
     "availability": "all", "occupancy": "held",
     "offered": {"nvidia.com/gpu": 1}, "pods": ["default/train-0"], "numaNode": 0},
    {"index": 1, "uuid": "GPU-b", "name": "NVIDIA H100 80GB HBM3", "state": "needs a reset",
     "availability": "none", "occupancy": "free", "faulty": true,
     "reason": "Xid79", "offered": {"nvidia.com/gpu": 1}, "pods": [], "numaNode": 0},
    {"index": 3, "uuid": "GPU-c", "name": "NVIDIA H100 80GB HBM3", "state": "available",
     "availability": "all", "occupancy": "held",
     "offered": {"nvidia.com/mig-1g.10gb": 7}, "numaNode": 1,
     "pods": ["team-a/a-pod-with-a-rather-long-name-0", "team-a/a-pod-with-a-rather-long-name-1"]}],
  "links": [["X", "NV18", "SYS"], ["NV18", "X", "SYS"], ["SYS", "SYS", "X"]],
  "conditions": [
    {"reason": "Xid79", "gpu": "GPU-b", "blocks": true, "message": "XID 79: GPU has fallen off the bus",
     "since": "2026-01-02T03:07:00.120Z", "count": 3,
     "nextStep": "when its pods are gone, reset the GPU: ndp release; nvidia-smi --gpu-reset -i 1; ndp resume"}],
  "recentChanges": [{"time": "2026-01-02T03:07:00Z", "index": 1, "gpu": "GPU-b", "text": "XID 79"},
                    {"time": "2026-01-01T03:07:00Z", "text": "Driver 580"}],
  "resources": [{"name": "nvidia.com/gpu", "capacity": 2, "healthy": 1}]})";

TEST(StatusTextTest, TheAnswerComesFirstThenATableThenWhatToDo) {
  NodeReport node = TestReport(kNode);
  node.node_name = "n1";
  EXPECT_EQ(StatusText(node, {.width = 80}), R"(3 GPUs, 2 healthy. GPU 1 needs a reset.
Node n1, 3 × H100 80GB HBM3

GPU  STATE              RESOURCE         PODS
  0  healthy            1 × gpu          default/train-0
  1  needs a reset      1 × gpu
     (Xid79)
  3  healthy            7 × mig-1g.10gb  team-a/a-pod-with-a-rather-long-name-0,
                                         team-a/a-pod-with-a-rather-long-name-1

GPU 1: XID 79: GPU has fallen off the bus (Xid79, 3 times, 3 minutes ago)
  next: when its pods are gone, reset the GPU:
    ndp release
  nvidia-smi --gpu-reset -i 1;
    ndp resume

nvidia.com/gpu: 2 devices, 1 Healthy

recent changes:
  3 minutes ago  GPU 1: XID 79
  24 hours ago   Driver 580
)");
  EXPECT_THAT(StatusText(node), HasSubstr("long-name-0, team-a/a-pod-with-a-rather-long-name-1\n"));
}

TEST(StatusTextTest, FencesWithDifferentEndsAreShownSeparately) {
  const NodeReport node = TestReport(R"({"conditions": [
    {"reason": "Fenced", "index": 0, "message": "slow", "until": "2026-01-02T03:10:00.120Z"},
    {"reason": "Fenced", "index": 1, "message": "slow", "until": "2026-01-02T03:10:00.120Z"},
    {"reason": "Fenced", "index": 2, "message": "slow"}]})");
  EXPECT_THAT(StatusText(node),
              AllOf(HasSubstr("GPUs 0, 1: slow (Fenced, until 2026-01-02 03:10:00 UTC)\n"),
                    HasSubstr("GPU 2: slow (Fenced)\n")));
}

TEST(StatusTextTest, BrokenDegradedAndFencedRowsDiffer) {
  const NodeReport node = TestReport(R"({"gpus": [
    {"index": 0, "state": "needs a reboot", "reason": "GpuLost", "fenced": true},
    {"index": 1, "state": "available", "availability": "all", "degraded": true},
    {"index": 2, "state": "fenced", "fenced": true},
    {"index": 3, "state": "fenced", "fenced": true, "degraded": true}]})");
  EXPECT_THAT(
      StatusText(node, {.colour = true}),
      AllOf(HasSubstr("[31m  0  needs a reboot (GpuLost, fenced)"), HasSubstr("[33m  1  degraded"),
            HasSubstr("[36m  2  fenced"), HasSubstr("[33m  3  degraded (fenced)")));
}

TEST(StatusTextTest, GpusWithTheSameFaultShareItsTextButNotItsCommand) {
  const NodeReport node = TestReport(R"({
    "gpus": [{"index": 0, "uuid": "GPU-a", "state": "fenced"},
             {"index": 1, "uuid": "GPU-b", "state": "needs a reset"},
             {"index": 2, "uuid": "GPU-c", "state": "needs a reset"}],
    "conditions": [
      {"reason": "Fenced", "gpu": "GPU-a", "message": "f", "count": 1},
      {"reason": "Xid48", "gpu": "GPU-b", "message": "m", "count": 1, "pods": ["u"],
       "podNames": {"u": "ns/p"}, "nextStep": "delete its pods: ndp reset GPU-b; or reboot"},
      {"reason": "Xid48", "gpu": "GPU-c", "message": "m", "count": 1,
       "nextStep": "delete its pods: ndp reset GPU-c; or reboot"}]})");
  EXPECT_THAT(StatusText(node), HasSubstr(R"(
GPUs 1, 2: m (Xid48)
  next: delete its pods: ndp reset <GPU>; or reboot
    ndp reset GPU-b  # GPU 1
    ndp reset GPU-c  # GPU 2
  pods: ns/p

GPU 0: f (Fenced)
)"));
}

TEST(StatusTextTest, SharesAreShownWithTheirLimitsAndClaims) {
  const NodeReport node = TestReport(R"({"gpus": [
    {"index": 0, "uuid": "GPU-a", "sharing": [{"strategy": "mps", "replicas": 4,
                                               "memoryLimitMiB": 3072, "computePercent": 25}]},
    {"index": 1, "uuid": "GPU-b", "memoryMiB": 81559, "memoryShares": "counted", "claimMemory": [
      {"claim": "ns/a", "memoryMiB": 51200, "pods": ["ns/p"]}, {"claim": "ns/b", "memoryMiB": 512}]}]})");
  EXPECT_THAT(
      StatusText(node),
      AllOf(HasSubstr("4 shares, MPS, 3 GiB and 25% compute each"),
            HasSubstr("by memory, 29.1 GiB unclaimed (not enforced)"),
            HasSubstr(
                "CLAIM  GPU  MEMORY   PODS\nns/a     1  50 GiB   ns/p\nns/b     1  512 MiB\n")));
  EXPECT_THAT(GpuText(node, node.gpus[1], ""), HasSubstr("claimed    50 GiB by ns/a"));
}

TEST(StatusTextTest, ADraDriverIsNotCalledRegistered) {
  const NodeReport node = TestReport(R"({"usesDra": true, "resources": [
    {"name": "a", "registration": {"registered": false}},
    {"name": "b", "registration": {"registered": false}}]})");
  EXPECT_EQ(Summary(node), "No GPUs. The kubelet has not accepted the DRA driver.");
  EXPECT_THAT(StatusText(node), testing::Not(HasSubstr("registered")));
}

TEST(StatusTextTest, ConditionsOfManyDevicesAreCounted) {
  const std::string text = StatusText(TestReport(R"({
    "conditions": [
      {"reason": "HeldByPod", "gpu": "GPU-a", "resource": "r", "message": "m", "count": 1},
      {"reason": "HeldByPod", "gpu": "GPU-b", "resource": "r", "message": "m", "count": 1}],
    "resources": [{"name": "r", "capacity": 2, "healthy": 0}]})"));
  EXPECT_THAT(text, HasSubstr("r: m (HeldByPod, 2 devices)\n\nr: 2 devices, 0 Healthy\n"));
}

TEST(StatusTextTest, NothingIsLeftOut) {
  const std::string text = StatusText(TestReport(R"({
    "driver": {"releasedSince": "T", "closed": true},
    "gpus": [{"index": 0, "uuid": "GPU-a", "state": "available"}],
    "conditions": [{"reason": "GpuMissing", "gpu": "GPU-gone", "message": "m", "count": 1},
                   {"reason": "OtherPlugin", "resource": "r", "message": "m", "count": 1},
                   {"reason": "ConfigInvalid", "message": "no", "count": 1}],
    "resources": [{"name": "s", "capacity": 3, "healthy": 0, "unhealthy": {"HeldByPod": 3},
                   "registration": {"registered": false, "lastError": "refused"}}]})"));
  EXPECT_THAT(text, AllOf(HasSubstr("GPU-gone: m (GpuMissing)"), HasSubstr("r: m (OtherPlugin)"),
                          HasSubstr("node: no (ConfigInvalid)"), HasSubstr("driver: released T"),
                          HasSubstr("s: 3 devices, 0 Healthy, not registered with the kubelet: "),
                          HasSubstr("; 3 of them are")));
}

TEST(StatusTextTest, AGpuIsShownWithWhatHoldsItAndWhatBringsItBack) {
  const NodeReport node = TestReport(kNode);
  const auto gpu = FindGpu(node, "GPU-b");
  ASSERT_THAT(gpu, IsOk());
  EXPECT_EQ(GpuText(node, *gpu, "python3 (4711)"), R"(GPU 1 needs a reset (Xid79).

model      NVIDIA H100 80GB HBM3
UUID       GPU-b
NUMA node  0
resource   1 × gpu
pods       none
processes  python3 (4711)

GPU 1: XID 79: GPU has fallen off the bus (Xid79, 3 times, 3 minutes ago)
  next: when its pods are gone, reset the GPU:
    ndp release
  nvidia-smi --gpu-reset -i 1;
    ndp resume

recent changes:
  3 minutes ago  GPU 1: XID 79
)");
  EXPECT_THAT(FindGpu(node, "7"), IsErrorThat(Code::kNotFound, HasSubstr("indices: 0, 1, 3")));
}

TEST(StatusTextTest, ACommandStaysInOneLine) {
  const std::string command = "ndp reset GPU-798e9882-cbff-27bb-9b78-95a72af7f36a";
  EXPECT_EQ(
      report::WrapStep("  next: delete its pods and reset the GPU: " + command + "; or reboot", 2),
      "  next: delete its pods and reset the GPU:\n    " + command + "\n  or reboot\n");
}

TEST(StatusTextTest, ACommandOfAnotherProgramHasItsOwnLine) {
  const std::string label = "kubectl label node n1 --overwrite a=false b=false";
  EXPECT_EQ(
      report::WrapStep("  next: run `" + label + "`, and then `systemctl start a`; see `b`", 2, 20),
      "  next: run\n    " + label + "\n  and then\n    systemctl start a\n  see `b`\n");
  EXPECT_EQ(report::WrapAdvice("- run `nvidia-smi \x1b[2J`.", 2),
            "- run\n    nvidia-smi \\x1b[2J\n");
}

TEST(StatusTextTest, ALongAgeDoesNotTouchItsChange) {
  NodeReport node = TestReport(kNode);
  node.recent_changes[1].time = "2026-01-02T03:08:20Z";
  EXPECT_THAT(StatusText(node), HasSubstr("100 seconds ago Driver 580"));
}

TEST(StatusTextTest, ControlCharactersAreEscaped) {
  NodeReport node = TestReport(kNode);
  GpuReport& gpu = node.gpus[1];
  gpu.pods = {"\x1b[2J"};
  gpu.name = gpu.reason = node.summary = node.driver.version = node.links[0][1] = gpu.pods[0];
  node.conditions[0].message = node.recent_changes[0].text = node.resources[0].name = gpu.pods[0];
  EXPECT_THAT(StatusText(node) + GpuText(node, gpu, gpu.name) + TopologyText(node),
              AllOf(testing::Not(HasSubstr("\x1b")), HasSubstr("\\x1b[2J")));
}

TEST(StatusTextTest, LinksAreAMatrixWithALegend) {
  EXPECT_EQ(TopologyText(TestReport(kNode)), R"(      GPU0  GPU1  GPU3  NUMA node
GPU0  X     NV18  SYS   0
GPU1  NV18  X     SYS   0
GPU3  SYS   SYS   X     1

NV#   this number of NVLinks
SYS   the connection between NUMA nodes
)");
  EXPECT_THAT(TopologyText(TestReport(R"({"gpus": [{"index": 0}]})")), HasSubstr("not been read"));
}

TEST(StatusTextTest, APreferredChoiceIsExplained) {
  EXPECT_EQ(RequestText(TestReport(kNode), {"r", 3, "", {"0", "1"}}),
            "A request for 2 × r would get GPUs 0, 1.\n"
            "3 are free. These have the fastest links (NVLink first, then PCIe), and leave\n"
            "fast ones for the next pods.\n"
            "Links between them: NV18 (1 pair). NUMA node: 0.\n");
  EXPECT_THAT(RequestText(TestReport(kNode), {"r", 9, "packed", {"3:1"}}),
              AllOf(HasSubstr("GPU 3:1."), HasSubstr("so that whole GPUs stay")));
}

}  // namespace
}  // namespace ndp::status
