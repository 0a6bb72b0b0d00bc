#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/yaml.h"
#include "kubectl/move/move_check.h"
#include "kubectl/move/move_step.h"
#include "report/dra_files.h"

namespace ndp::kubectl {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using Kind = MoveAction::Kind;

constexpr char kGpu[] = "nvidia.com/gpu";

doc::Value Object(const std::string& text) { return doc::ParseYaml(text).value(); }

doc::Value GpuPod(const std::string& name, const std::string& status,
                  const std::string& spec = "nodeName: n1") {
  return Object("{metadata: {namespace: ml, name: " + name + ", uid: " + name + "}, status: {" +
                status + "}, spec: {containers: [{resources: {limits: {nvidia.com/gpu: '1'}}}], " +
                spec + "}}");
}

AllocatedClaim Claim(const std::string& name) {
  return {.name = "ml/" + name, .uid = "uid-" + name, .pods = {name}};
}

void Merge(const doc::Value& patch, doc::Value& into) {
  for (const doc::Value::Entry& entry : patch.entries()) {
    if (!entry.value.is_map()) {
      into.Set(entry.key, entry.value);
      continue;
    }
    if (into.Find(entry.key) == nullptr) into.Set(entry.key, doc::Value::Map());
    Merge(entry.value, *into.Find(entry.key));
  }
}

// A node whose plugin, kubelet and agent each follow one step later.
struct MovingNode {
  explicit MovingNode(std::string_view api, bool cordoned = false) {
    facts.node = Object(
        "{metadata: {name: n1, resourceVersion: '7'}, status: {allocatable: {nvidia.com/gpu: '8'}, "
        "nodeInfo: {kubeletVersion: v1.37.2}, conditions: [{type: Ready, status: 'True'}]}}");
    if (cordoned) Merge(Object("{spec: {unschedulable: true}}"), facts.node);
    if (api == kDraApiName)
      Merge(Object("{metadata: {labels: {nvidia.com/ndp.api: dra}}}"), facts.node);
    plugin.resources = {kGpu};
    while (Follow()) {
    }
  }

  std::string label() const {
    return facts.node.At("metadata").At("labels").TextAt(report::kApiLabel);
  }
  bool cordoned() const { return facts.node.At("spec").TextAt("unschedulable") == "true"; }
  bool lists() const { return plugin.chosen != kDraApiName && !plugin.takes_claims; }
  bool allocatable() const { return facts.node.At("status").At("allocatable").TextAt(kGpu) != "0"; }

  bool Follow() {
    const bool wants_dra = plugin.chosen == kDraApiName;
    if (plugin.label != label() || plugin.chosen.empty()) {
      plugin.label = label();
      plugin.chosen = label() == kDraApiName ? kDraApiName : kDevicePluginApiName;
    } else if (allocatable() != lists()) {
      facts.node.Find("status")->Find("allocatable")->Set(kGpu, lists() ? "8" : "0");
    } else if (facts.has_slices != (wants_dra && plugin.takes_claims)) {
      facts.has_slices = !facts.has_slices;
    } else if (plugin.takes_claims != wants_dra && plugin.label != report::kLeavingDra) {
      plugin.takes_claims = wants_dra;
    } else {
      return false;
    }
    return true;
  }

  MoveAction Next(std::string_view to) {
    said.resources = {{.name = kGpu, .healthy = lists() ? 8 : 0}};
    facts.plugin = {.report = said, .api_change = plugin};
    return NextMoveAction(to, facts);
  }

  // As one run of the command that ends after so many steps. Returns the texts of its patches.
  std::vector<std::string> Run(std::string_view to, int steps = 30) {
    std::vector<std::string> patches;
    facts.settled = false;
    for (; steps > 0; --steps) {
      const MoveAction action = Next(to);
      if (action.kind == Kind::kDone) break;
      if (action.kind == Kind::kSettle) facts.settled = true;
      if (action.kind == Kind::kWait) Follow();
      if (action.kind == Kind::kPatch) {
        EXPECT_EQ(action.patch.At("metadata").TextAt("resourceVersion"), "7");
        Merge(action.patch, facts.node);
        facts.settled = false;
        patches.push_back(action.text);
      }
      EXPECT_FALSE(allocatable() && !cordoned() && (!lists() || label() == kDraApiName))
          << "a pod could be rejected after: " << action.text;
    }
    return patches;
  }

  MoveFacts facts;
  report::ApiChange plugin;
  report::NodeReport said;
};

TEST(MoveStepTest, TheCordonEndsBeforeThePluginTakesClaims) {
  MovingNode node(kDevicePluginApiName);
  EXPECT_THAT(node.Run(kDraApiName, 6),
              ElementsAre("cordoning", "closing the device plugin", "uncordoning"));
  EXPECT_FALSE(node.cordoned() || node.plugin.takes_claims);
  EXPECT_THAT(node.Run(kDraApiName), ElementsAre("finishing"));
  EXPECT_THAT(node.Run(kDraApiName), IsEmpty());
  EXPECT_THAT(
      node.Run(kDevicePluginApiName),
      ElementsAre("withdrawing its GPUs from DRA", "opening the device plugin", "finishing"));
  EXPECT_THAT(node.Run(kDevicePluginApiName), IsEmpty());
}

TEST(MoveStepTest, AMoveThatStopsAnywhereCanBeFinishedOrUndone) {
  for (int n = 0; n < 12 * 12 * 8; ++n) {
    const bool cordoned = (n & 1) != 0;
    const std::string_view from = (n & 2) != 0 ? kDraApiName : kDevicePluginApiName;
    const std::string_view other = from == kDraApiName ? kDevicePluginApiName : kDraApiName;
    const std::string_view end = (n & 4) != 0 ? from : other;
    SCOPED_TRACE(n);
    MovingNode node(from, cordoned);
    node.Run(other, n / 8 % 12);
    node.Run(from, n / 8 / 12);
    node.Run(end);
    ASSERT_EQ(node.Next(end).kind, Kind::kDone) << node.Next(end).text;
    EXPECT_EQ(node.cordoned(), cordoned);
    EXPECT_FALSE(IsMoving(node.facts.node));
    EXPECT_EQ(node.facts.has_slices, end == kDraApiName);
    EXPECT_EQ(node.allocatable(), end != kDraApiName);
  }
}

TEST(MoveStepTest, TheDevicePluginStaysOpenForPodsOnTheirWay) {
  MovingNode node(kDevicePluginApiName);
  node.facts.pods = {GpuPod("nominated", "phase: Pending", "nodeName: ''"),
                     GpuPod("bound", "phase: Pending"), GpuPod("rejected", "phase: Failed"),
                     GpuPod("admitted", "phase: Pending, startTime: now")};
  EXPECT_THAT(node.Run(kDraApiName), IsEmpty());
  EXPECT_EQ(node.Next(kDraApiName).text, "waiting for pods that are about to start: ml/nominated");
  node.facts.pods.erase(node.facts.pods.begin());
  EXPECT_THAT(node.Run(kDraApiName), ElementsAre("cordoning"));
  const MoveAction wait = node.Next(kDraApiName);
  EXPECT_EQ(wait.text, "waiting for pods that are about to start: ml/bound");
  Merge(wait.patch, node.facts.node);
  EXPECT_FALSE(node.cordoned() || IsMoving(node.facts.node) || !node.label().empty());
}

TEST(MoveStepTest, PodsThatAreBeingDeletedAreNotAwaited) {
  for (const bool from_dra : {false, true}) {
    const std::string_view to = from_dra ? kDevicePluginApiName : kDraApiName;
    MovingNode node(from_dra ? kDraApiName : kDevicePluginApiName);
    node.facts.claims = {Claim("stuck")};
    node.facts.pods = {GpuPod("stuck", "phase: Pending")};
    Merge(Object("{metadata: {deletionTimestamp: then}}"), node.facts.pods.front());
    node.Run(to);
    EXPECT_EQ(node.Next(to).kind, Kind::kDone) << node.Next(to).text;
  }
}

TEST(MoveStepTest, ANodeThatIsNoLongerReadyIsNotCordoned) {
  MovingNode node(kDevicePluginApiName);
  Merge(Object("{status: {conditions: []}}"), node.facts.node);
  EXPECT_THAT(node.Run(kDraApiName), IsEmpty());
  EXPECT_EQ(node.Next(kDraApiName).text, "waiting for the node to be ready");
}

TEST(MoveStepTest, APluginThatDoesNotRunWithDraLosesTheLabelWhenTheMoveIsUndone) {
  MovingNode node(kDevicePluginApiName);
  node.Run(kDraApiName, 3);
  node.facts.plugin = {.error = "not ready"};
  Merge(NextMoveAction(kDevicePluginApiName, node.facts).patch, node.facts.node);
  EXPECT_EQ(node.label(), report::kLeavingDra);
  EXPECT_TRUE(node.cordoned());
  EXPECT_EQ(NextMoveAction(kDevicePluginApiName, node.facts).kind, Kind::kWait);
}

TEST(MoveStepTest, APluginThatWasKilledDoesNotEndTheCordon) {
  MovingNode node(kDevicePluginApiName);
  node.Run(kDraApiName, 3);
  node.facts.node.Find("status")->Find("allocatable")->Set(kGpu, "0");
  EXPECT_EQ(node.Next(kDraApiName).text, "waiting for the plugin to see the label");
  node.facts.plugin = {.error = "not ready"};
  const MoveAction wait = NextMoveAction(kDraApiName, node.facts);
  EXPECT_EQ(wait.text, "waiting for the plugin: not ready");
  EXPECT_TRUE(wait.patch.is_null());
}

TEST(MoveStepTest, APluginThatHasNotScannedItsGpusDoesNotEndTheCordon) {
  MovingNode node(kDevicePluginApiName);
  Merge(Object("{status: {capacity: {nvidia.com/gpu: '8'}}}"), node.facts.node);
  node.Run(kDraApiName, 3);
  node.plugin = {.label = "dra", .chosen = "dra"};
  EXPECT_EQ(node.Next(kDraApiName).kind, Kind::kWait);
  node.facts.node.Find("status")->Find("allocatable")->Set(kGpu, "0");
  EXPECT_EQ(node.Next(kDraApiName).text, "uncordoning");
}

TEST(MoveStepTest, TheGpusOfVirtualMachinesDoNotKeepTheCordon) {
  for (const char* name : {"nvidia.com/pgpu", "nvidia.com/vgpu", "nvidia.com/GA102GL_A10"}) {
    MovingNode node(kDevicePluginApiName);
    Merge(Object(std::string("{status: {capacity: {") + name + ": '2'}}}"), node.facts.node);
    node.Run(kDraApiName, 3);
    node.plugin = {.label = "dra", .chosen = "dra"};
    node.facts.node.Find("status")->Find("allocatable")->Set(kGpu, "0");
    node.facts.node.Find("status")->Find("allocatable")->Set(name, "2");
    EXPECT_EQ(node.Next(kDraApiName).text, "uncordoning") << name;
  }
}

TEST(MoveStepTest, APluginThatRefusesDraEndsTheMove) {
  MovingNode node(kDevicePluginApiName);
  node.Run(kDraApiName, 3);
  node.plugin = {.label = "dra", .chosen = "device-plugin", .obstacles = {"no CDI"}};
  const MoveAction failure = node.Next(kDraApiName);
  EXPECT_EQ(failure.kind, Kind::kFail);
  EXPECT_THAT(failure.text, HasSubstr("no CDI"));
  Merge(failure.patch, node.facts.node);
  EXPECT_EQ(node.label(), kDevicePluginApiName);
  EXPECT_FALSE(node.cordoned() || IsMoving(node.facts.node));
}

TEST(MoveStepTest, AMoveDoesNotFinishWhileAllSharesLackTheirLimit) {
  MovingNode node(kDraApiName);
  node.said.conditions = {{Condition{.target = {.resource = kGpu},
                                     .reason = Reason::kMemoryLimitNotEnforced,
                                     .message = "no limit",
                                     .next_step = "use CDI",
                                     .blocks = true}}};
  EXPECT_THAT(node.Run(kDevicePluginApiName),
              ElementsAre("withdrawing its GPUs from DRA", "opening the device plugin"));
  EXPECT_EQ(node.Next(kDevicePluginApiName).text,
            "waiting for its shares: no limit. Next step: use CDI");
  node.said.conditions.front().target.gpu = "GPU-0";
  EXPECT_THAT(node.Run(kDevicePluginApiName), ElementsAre("finishing"));

  node.said.conditions.front().target.gpu.clear();
  EXPECT_THAT(node.Run(kDraApiName, 1), ElementsAre("cordoning"));
  node.Run(kDevicePluginApiName);
  EXPECT_FALSE(node.cordoned());
}

TEST(MoveStepTest, DraStaysOpenForClaimsOnTheirWay) {
  MovingNode node(kDraApiName);
  for (const char* name : {"unbound", "slow", "pulls", "hidden", "ended"}) {
    node.facts.claims.push_back(Claim(name));
  }
  node.facts.pods = {GpuPod("slow", "phase: Pending"), GpuPod("pulls", "phase: Pending"),
                     GpuPod("ended", "phase: Succeeded")};
  node.said.gpus.emplace_back().claims = {"ml/pulls", "uid-hidden"};
  EXPECT_THAT(node.Run(kDevicePluginApiName), ElementsAre("withdrawing its GPUs from DRA"));
  const MoveAction wait = node.Next(kDevicePluginApiName);
  EXPECT_THAT(wait.text, testing::EndsWith("not yet prepared: ml/slow, ml/unbound"));
  EXPECT_TRUE(node.plugin.takes_claims && !node.cordoned());
  Merge(wait.patch, node.facts.node);
  EXPECT_EQ(node.label(), kDraApiName);
}

class MoveCheckTest : public testing::Test {
 protected:
  MoveCheck Check(std::string_view to = kDraApiName) {
    node_.Next(to);
    return CheckMove(to, node_.facts, around_);
  }
  void AddClass(const std::string& name, const std::string& driver) {
    around_.device_classes.push_back(
        Object("{metadata: {name: " + name + ", creationTimestamp: " + name +
               "}, spec: {extendedResourceName: nvidia.com/gpu, selectors: [" + driver + "]}}"));
  }

  MovingNode node_{kDevicePluginApiName};
  MoveSurroundings around_{.server_version = "v1.36.0", .preempts = false};
};

TEST_F(MoveCheckTest, SharesStayWithDraIfOnlyItCanLimitTheirMemory) {
  const struct {
    std::string list, sharing;
    unsigned limit_mib;
    bool stays;
  } rows[] = {{"envvar", "time-slicing", 1024, true},
              {"volume-mounts", "time-slicing", 1024, true},
              {"driver-mounts", "time-slicing", 1024, true},
              {"cdi-mounts", "time-slicing", 1024, false},
              {"envvar", "mps", 1024, false},
              {"envvar", "time-slicing", 16384, false}};
  for (const auto& row : rows) {
    node_ = MovingNode(kDraApiName);
    node_.said.settings = Object("{device-list-strategy: {value: [" + row.list + "]}}");
    report::GpuReport& gpu = node_.said.gpus.emplace_back();
    gpu.memory_mib = 16384;
    gpu.sharing = {{.strategy = row.sharing, .memory_limit_mib = row.limit_mib}};
    EXPECT_EQ(Check(kDevicePluginApiName).obstacles.size(), row.stays ? 1U : 0U)
        << row.list << ' ' << row.sharing << ' ' << row.limit_mib;
  }
}

TEST_F(MoveCheckTest, NamesAllObstacles) {
  AddClass("a", "gpu.nvidia.com");
  EXPECT_THAT(Check().obstacles, IsEmpty());
  AddClass("b", "gpu.example.com");
  around_.server_version = "v1.35.9";
  Merge(Object("{status: {nodeInfo: {kubeletVersion: v1.34.2}, conditions: []}}"),
        node_.facts.node);
  node_.plugin.obstacles = {"mps"};
  node_.plugin.resources.emplace_back("nvidia.com/a100");
  EXPECT_THAT(Check().obstacles,
              ElementsAre("the node is not ready", HasSubstr("API server is v1.35.9"),
                          HasSubstr("kubelet is v1.34.2"), "mps", HasSubstr("DeviceClass b"),
                          HasSubstr("no DeviceClass serves nvidia.com/a100")));
  EXPECT_THAT(Check(kDevicePluginApiName).obstacles, IsEmpty());
}

TEST_F(MoveCheckTest, NamesOnlyTheLossesThatApply) {
  node_.said.links = {{"X", "NV18", "NV18"}, {"NV18", "X", "NV18"}, {"NV18", "NV18", "X"}};
  node_.said.gpus.emplace_back().numa_node = 0;
  const auto always = HasSubstr("nodeName");
  EXPECT_THAT(Check().losses, ElementsAre(always));
  node_.said.gpus.emplace_back().numa_node = 1;
  EXPECT_THAT(Check().losses, ElementsAre(always, HasSubstr("if it has one")));
  around_.topology_policy = "none";
  node_.said.links = {{"X", "PIX", "SYS"}, {"PIX", "X", "SYS"}, {"SYS", "SYS", "X"}};
  EXPECT_THAT(Check().losses, ElementsAre(always));
  around_.topology_policy = "restricted";
  around_.preempts = true;
  node_.said.links[0][1] = "NV12";
  node_.plugin.limits = {"index"};
  EXPECT_THAT(Check().losses, ElementsAre(always, HasSubstr("preemption"),
                                          HasSubstr("(restricted)"), HasSubstr("NVLink"), "index"));
}

TEST_F(MoveCheckTest, WarnsOfThePodsThatCouldBeEnded) {
  EXPECT_THAT(Check().warnings, IsEmpty());
  const std::string init =
      "nodeName: n1, initContainers: [{resources: {limits: {nvidia.com/gpu: '1'}}";
  node_.facts.pods = {GpuPod("init", "", init + "}]"),
                      GpuPod("sidecar", "", init + ", restartPolicy: Always}]"),
                      GpuPod("done", "phase: Succeeded"),
                      GpuPod("by-dra", "extendedResourceClaimStatus: {resourceClaimName: c}")};
  EXPECT_THAT(Check().warnings, ElementsAre(testing::EndsWith("node: ml/init, ml/sidecar"),
                                            testing::EndsWith("had a GPU: ml/init")));
  Merge(Object("{metadata: {labels: {nvidia.com/ndp.api: dra}}}"), node_.facts.node);
  EXPECT_THAT(Check(kDevicePluginApiName).warnings,
              ElementsAre(HasSubstr("they terminate: ml/by-dra.")));
}

}  // namespace
}  // namespace ndp::kubectl
