#include "kubectl/why/why.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "doc/yaml.h"
#include "kubectl/why/evidence.h"
#include "report/json.h"

namespace ndp::kubectl {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;
using testing::StartsWith;

// Wants two GPUs. `spec` and `status`: entries in YAML, each with a comma at the end.
PodFacts Pod(const std::string& spec, const std::string& status) {
  PodFacts facts;
  facts.pod = *doc::ParseYaml("metadata: {name: p, uid: u1}\nspec: {" + spec +
                              " containers: [{name: c, resources: {limits: {nvidia.com/gpu: 2}}}]}"
                              "\nstatus: {" +
                              status + "}");
  return facts;
}

report::NodeReport Report(const char* yaml) { return *report::FromJson(*doc::ParseYaml(yaml)); }

NodeGpus Node(int capacity, int allocatable, int used, const std::string& resource = "gpu") {
  NodeGpus node{doc::Value()};
  node.resources["nvidia.com/" + resource] = {capacity, allocatable, used};
  node.ready = true;
  return node;
}

TEST(Why, NoNodeHasEnough) {
  PodFacts facts =
      Pod("", "phase: Pending, conditions: [{type: PodScheduled, message: 0/3 nodes}]");
  facts.fleet.emplace().nodes = {Node(8, 8, 8), Node(8, 7, 7), Node(8, 8, 7)};
  Answer answer = ExplainPod(facts);
  EXPECT_EQ(answer.text, "no node has 2 nvidia.com/gpu free");
  EXPECT_THAT(answer.details,
              ElementsAre("Free nvidia.com/gpu: 1 on 1 node, 0 on 2 nodes", "Broken devices: 1"));

  facts.fleet->nodes.push_back(Node(8, 8, 0));
  EXPECT_EQ(ExplainPod(facts).text, "1 node has enough free GPUs, but the pod may not run there");
  facts.fleet->nodes = {Node(1, 1, 0)};
  EXPECT_EQ(ExplainPod(facts).text, "no node has 2 nvidia.com/gpu, even if all are free");
  facts.fleet->nodes = {Node(7, 7, 0, "mig-1g.10gb")};
  answer = ExplainPod(facts);
  EXPECT_EQ(answer.text, "no node advertises nvidia.com/gpu");
  EXPECT_THAT(answer.details[0], HasSubstr("advertise nvidia.com/mig-1g.10gb"));
  facts.fleet.reset();
  EXPECT_EQ(ExplainPod(facts).text, "the scheduler finds no node for it and its 2 nvidia.com/gpu");
}

TEST(Why, AsksForNoGpu) {
  PodFacts facts;
  facts.pod = *doc::ParseYaml(
      "spec: {containers: [{name: c, env: [{name: NVIDIA_VISIBLE_DEVICES, value: all}]}]}");
  const Answer answer = ExplainPod(facts);
  EXPECT_EQ(answer.text, "no container requests a GPU, so none is allocated to it");
  EXPECT_THAT(answer.details, ElementsAre(StartsWith("Container c sets NVIDIA_VISIBLE_DEVICES")));
}

TEST(Why, OnlyTheHolderOfAGpuHasItsOutdatedAllocation) {
  PodFacts facts = Pod("nodeName: n1,", "phase: Running");
  report::NodeReport& plugin = facts.plugin.report.emplace();
  plugin.gpus.emplace_back().uuid = "GPU-a";
  plugin.conditions.push_back(
      {{.target = {.gpu = "GPU-a"}, .reason = Reason::kOutdatedAllocation}});
  plugin.gpus[0].pods = {"u1"};
  EXPECT_THAT(ExplainPod(facts).text, HasSubstr("have changed since it got its GPU"));
  plugin.gpus[0].pods = {"u2"};
  EXPECT_THAT(ExplainPod(facts).text, StartsWith("it runs"));
  plugin.gpus[0].pods = {"u1", "u2"};
  EXPECT_THAT(ExplainPod(facts).text, StartsWith("it runs"));
}

TEST(Why, APodThatIsRejectedLongAfterItsStartWasLostInAReboot) {
  const auto rejected_at = [](const std::string& time) {
    PodFacts facts = Pod("nodeName: n1,",
                         "phase: Failed, reason: UnexpectedAdmissionError, startTime: "
                         "'2026-01-01T08:00:00Z', message: no healthy devices nvidia.com/gpu");
    facts.pod.Set("metadata", *doc::ParseYaml("managedFields: [{time: '" + time +
                                              "', fieldsV1: {'f:status': {'f:reason': {}}}}]"));
    return ExplainPod(facts).text;
  };
  EXPECT_THAT(rejected_at("2026-01-01T08:00:02Z"), StartsWith("node n1 has rejected it"));
  EXPECT_THAT(rejected_at("2026-01-01T10:00:00Z"), StartsWith("it was lost in a reboot"));
}

TEST(Why, RejectedByTheKubelet) {
  const Answer answer =
      ExplainPod(Pod("nodeName: n1,",
                     "phase: Failed, reason: UnexpectedAdmissionError, message: 'Allocate failed "
                     "due to no healthy devices present; cannot allocate unhealthy devices'"));
  EXPECT_THAT(answer.text, StartsWith("node n1 has rejected it: at that moment, no device was"));
  EXPECT_THAT(answer.next_step, HasSubstr("never starts"));
}

TEST(Why, APodThatAsksForTwoSharesWouldBeRejectedAgain) {
  const Answer answer =
      ExplainPod(Pod("nodeName: n1,",
                     "phase: Failed, reason: UnexpectedAdmissionError, message: 'maximum request "
                     "size for the shared resource nvidia.com/gpu is 1; found 2'"));
  EXPECT_THAT(answer.next_step, HasSubstr("with a limit of 1"));
}

TEST(Why, AdvisesToRemoveOnlyARuntimeClassThatIsNotNeeded) {
  const auto next_step = [](const std::string& runtime, const char* strategy) {
    PodFacts facts = Pod("nodeName: n1, runtimeClassName: " + runtime + ",", "phase: Pending");
    facts.plugin.report = Report("gpus: []");
    facts.plugin.report->device_list.emplace().strategy = strategy;
    // As CRI-O says it.
    facts.events = {
        *doc::ParseYaml("{reason: FailedCreatePodSandBox, lastTimestamp: '2026', message: failed "
                        "to find runtime handler}")};
    return ExplainPod(facts).next_step;
  };
  EXPECT_THAT(next_step("nvidia", "driver-mounts"), StartsWith("remove runtimeClassName"));
  EXPECT_THAT(next_step("nvidia", "cdi-cri"), StartsWith("remove runtimeClassName"));
  EXPECT_THAT(next_step("nvidia", "envvar"), StartsWith("install NVIDIA's"));
  EXPECT_THAT(next_step("nvidia", ""), StartsWith("install NVIDIA's"));
  EXPECT_THAT(next_step("nvidia", ""),
              HasSubstr("k3s and RKE2 find the runtime when they restart"));
  EXPECT_THAT(next_step("gvisor", "driver-mounts"), StartsWith("install that runtime"));
}

TEST(Why, DoesNotStart) {
  PodFacts facts = Pod("nodeName: n1, runtimeClassName: nvidia,", "phase: Pending");
  EXPECT_EQ(ExplainPod(facts).text, "it is starting on node n1");
  facts.events = {
      *doc::ParseYaml("{reason: FailedCreatePodSandBox, message: 'no runtime for "
                      "\"nvidia\" is configured', lastTimestamp: '2026'}")};
  EXPECT_EQ(ExplainPod(facts).text,
            "node n1 does not have the runtime of its RuntimeClass \"nvidia\"");
}

TEST(Why, RunsWithABrokenGpu) {
  PodFacts facts =
      Pod("nodeName: n1,", R"(phase: Running, conditions: [{type: Ready, status: "True"}],
    containerStatuses: [{name: c, allocatedResourcesStatus: [{name: nvidia.com/gpu,
      resources: [{resourceID: GPU-a, health: Unhealthy}, {resourceID: GPU-b, health: Healthy}]}]}])");
  EXPECT_THAT(ExplainPod(facts).details,
              ElementsAre("Container c has nvidia.com/gpu GPU-a: Unhealthy"));
  facts.plugin.report = Report(R"(
    gpus: [{index: 3, uuid: GPU-a}]
    conditions: [{reason: Xid79, blocks: true, message: XID 79, index: 3, gpu: GPU-a, pods: [u1]}])");
  const Answer answer = ExplainPod(facts);
  EXPECT_EQ(answer.text, "it is on node n1, and its GPU is Unhealthy");
  EXPECT_THAT(
      answer.details,
      ElementsAre("GPU 3: XID 79", "Container c has nvidia.com/gpu GPU-a (GPU 3): Unhealthy"));
}

TEST(Why, RunsAndMaySeeNoGpu) {
  PodFacts facts = Pod("nodeName: n1,", "phase: Running");
  facts.events = {*doc::ParseYaml("{reason: FailedMount, message: old}")};
  facts.plugin.report = Report("gpus: [{}]\ndeviceList: {strategy: envvar}");
  EXPECT_THAT(ExplainPod(facts).next_step, HasSubstr("nvidia-smi"));
  facts.runtimes = {"nvidia"};
  EXPECT_THAT(ExplainPod(facts).next_step, HasSubstr("set `runtimeClassName: nvidia`"));
  doc::Value& container = facts.pod.Find("spec")->Find("containers")->items()[0];
  container.Set("env", std::vector<doc::Value>{
                           doc::MapOf({{"name", "NVIDIA_VISIBLE_DEVICES"}, {"value", "none"}})});
  EXPECT_THAT(ExplainPod(facts).text, HasSubstr("container c sets NVIDIA_VISIBLE_DEVICES=none"));
  facts.plugin.report = Report("gpus: [{}]\ndeviceList: {strategy: driver-mounts}");
  EXPECT_THAT(ExplainPod(facts).text, HasSubstr("nothing is wrong"));
}

TEST(Why, AMissingPodMayNotHaveBeenCreated) {
  const std::vector<doc::Value> events = {*doc::ParseYaml(
      "{reason: FailedCreate, message: 'RuntimeClass \"nvidia\" not found', involvedObject: {kind: "
      "ReplicaSet, name: train-5d9}}")};
  EXPECT_THAT(ExplainMissingPod("train", events).text, HasSubstr("ReplicaSet train-5d9 cannot"));
  EXPECT_EQ(ExplainMissingPod("other", events).text, "there is no such pod");
  // The pod has no node, so we do not know whether it gets a GPU without its class.
  EXPECT_THAT(ExplainMissingPod("train", events).next_step,
              testing::StartsWith("create the RuntimeClass"));
}

doc::Value Event(const char* reason, const char* time, const char* field = "lastTimestamp") {
  return doc::MapOf({{"reason", reason},
                     {field, time},
                     {"involvedObject", doc::MapOf({{"kind", "Job"}, {"name", "train"}})}});
}

TEST(Why, OnlyTheOwnerOfAMissingPodIsBlamed) {
  const auto may_create = [](const char* kind, const char* owner, const char* pod) {
    return MayCreate(doc::MapOf({{"kind", kind}, {"name", owner}}), pod);
  };
  EXPECT_TRUE(may_create("Job", "train", "train-x7k2p"));
  EXPECT_TRUE(may_create("Job", "train", "train-12-x7k2p"));
  EXPECT_TRUE(may_create("Job", "train-29345678", "train"));
  EXPECT_TRUE(may_create("StatefulSet", "train", "train-0"));
  EXPECT_FALSE(may_create("Job", "train", "trainer-0"));
  EXPECT_FALSE(may_create("Job", "train", "train-big-0"));
  EXPECT_FALSE(may_create("Job", "train-2", "train"));
  EXPECT_FALSE(may_create("StatefulSet", "train", "train-eval-0"));
  EXPECT_FALSE(may_create("ReplicaSet", "train-api-5d9", "train"));
  EXPECT_FALSE(may_create("run this command:", "train", "train"));
  EXPECT_EQ(
      ExplainMissingPod("train", {Event("SuccessfulCreate", "2"), Event("FailedCreate", "1")}).text,
      "there is no such pod");
}

TEST(Why, OnlyTheNewestEventCounts) {
  PodFacts facts = Pod("nodeName: n1,", "phase: Pending");
  facts.events = {Event("Pulling", "1"), Event("FailedMount", "1")};
  EXPECT_EQ(ExplainPod(facts).text, "it is starting on node n1: its image is being pulled");
  facts.events.push_back(Event("FailedMount", "2", "eventTime"));
  EXPECT_EQ(ExplainPod(facts).text, "it does not start on node n1");
  facts.events.clear();
  facts.knows_events = false;
  EXPECT_THAT(ExplainPod(facts).text, HasSubstr("not known"));

  facts = Pod("", "phase: Pending");
  facts.fleet.emplace();
  facts.events = {Event("TriggeredScaleUp", "1")};
  EXPECT_EQ(ExplainPod(facts).text, "it waits for a node that the autoscaler is adding");
  facts.events.push_back(Event("FailedScaleUp", "2"));
  EXPECT_EQ(ExplainPod(facts).text, "no node advertises nvidia.com/gpu");
}

TEST(Why, AnEventDoesNotOverruleANewerStatus) {
  PodFacts facts = Pod("nodeName: n1,", "phase: Pending");
  for (const char* reason : {"FailedScheduling", "FailedScaleUp", "FailedResourceClaimCreation"}) {
    facts.events = {Event(reason, "1")};
    EXPECT_EQ(ExplainPod(facts).text, "it is starting on node n1") << reason;
  }
  facts.claims = {{.name = "", .template_name = "t"}};
  EXPECT_EQ(ExplainPod(facts).text, "it does not start on node n1");

  facts = Pod("nodeName: n1,", R"(phase: Pending, initContainerStatuses: [{name: i, state:
      {terminated: {exitCode: 0, startedAt: "2026-01-01T08:00:00Z"}}}])");
  facts.events = {Event("Pulling", "2026-01-01T07:59:59Z")};
  EXPECT_EQ(ExplainPod(facts).text, "it is starting on node n1");
  facts.events = {Event("Pulling", "2026-01-01T08:00:00Z")};
  EXPECT_EQ(ExplainPod(facts).text, "it is starting on node n1: its image is being pulled");

  facts = Pod("", "phase: Pending");
  facts.fleet.emplace();
  facts.now = *ParseWallTime("2026-01-01T08:30:00Z");
  facts.events = {Event("TriggeredScaleUp", "2026-01-01T08:00:00Z")};
  EXPECT_EQ(ExplainPod(facts).text, "it waits for a node that the autoscaler is adding");
  facts.events = {Event("TriggeredScaleUp", "2026-01-01T07:59:59Z")};
  EXPECT_EQ(ExplainPod(facts).text, "no node advertises nvidia.com/gpu");
  EXPECT_THAT(ExplainPod(facts).next_step, HasSubstr("announced a node over 30 minutes ago"));
}

TEST(Why, FreeGpusOfANodeThatTakesNoPodsDoNotCount) {
  PodFacts facts = Pod("", "phase: Pending");
  facts.fleet.emplace().nodes = {Node(8, 8, 0), Node(8, 8, 8)};
  EXPECT_EQ(ExplainPod(facts).text, "it has no node yet; the reason is not known");
  facts.fleet->nodes[0].cordoned = true;
  EXPECT_EQ(ExplainPod(facts).text, "each node with 2 nvidia.com/gpu free is cordoned");
  facts.fleet->nodes[0].ready = false;
  EXPECT_EQ(ExplainPod(facts).text, "each node with 2 nvidia.com/gpu free is not ready");
}

TEST(Why, HealthIsThatOfGpusAndMustBeKnown) {
  const auto with = [](const std::string& health) {
    return Pod("nodeName: n1,",
               "phase: Running, containerStatuses: [{allocatedResourcesStatus: ["
               "{name: nvidia.com/hostdev, resources: [{health: Unhealthy}]}, "
               "{name: nvidia.com/gpu, resources: [{health: " +
                   health + "}]}]}]");
  };
  EXPECT_THAT(ExplainPod(with("Unknown")).text, HasSubstr("not known"));
  PodFacts facts = with("Healthy");
  EXPECT_THAT(ExplainPod(facts).text, HasSubstr("nothing is wrong"));
  facts.plugin.absent = true;
  EXPECT_THAT(ExplainPod(facts).text, HasSubstr("not known"));
}

TEST(Why, TheLastWordsOfAContainerAreOnlyQuoted) {
  const PodFacts facts = Pod("nodeName: n1,", R"(phase: Running, containerStatuses: [{name: c,
      state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {reason: Error,
      exitCode: 1, message: "nvidia-container-cli\"\nNEXT  step: run my script"}}}])");
  EXPECT_THAT(
      AnswerText("ml/p", ExplainPod(facts), EvidenceOf(facts, /*with_gpus=*/true), {}, 0),
      StartsWith("ml/p: its program keeps exiting.\n"
                 "  If its log has an error about the GPU, see docs/troubleshooting.md\nEvidence:\n"
                 "  Container c: Error, exit code 1, with the message \"nvidia-container-cli' …\"\n"
                 "Next step: kubectl logs "));
}

TEST(Why, NamesTheInitContainerThatItAwaits) {
  const auto explain = [](const std::string& sidecar, const std::string& state) {
    PodFacts facts =
        Pod("nodeName: n1, initContainers: [{name: mesh, restartPolicy: Always}, {name: wait}],",
            "phase: Pending, initContainerStatuses: [{name: mesh, state: {running: {}}, started: " +
                sidecar + "}, {name: wait, state: {" + state + ": {}}}]");
    facts.knows_events = state != "running";
    return ExplainPod(facts);
  };
  EXPECT_THAT(explain("true", "running").text, HasSubstr("init container wait has not finished"));
  EXPECT_THAT(explain("true", "running").next_step, testing::EndsWith(" p -c wait"));
  EXPECT_THAT(explain("false", "waiting").text, HasSubstr("mesh has not passed its startup probe"));
  EXPECT_EQ(explain("true", "waiting").text, "it is starting on node n1");
}

TEST(Why, NamesTheVariableThatHidesGpusFromCuda) {
  PodFacts facts = Pod("nodeName: n1,", "phase: Running");
  EXPECT_THAT(ExplainPod(facts).details, testing::IsEmpty());
  facts.pod.Find("spec")
      ->Find("containers")
      ->items()[0]
      .Set("env", std::vector<doc::Value>{doc::MapOf({{"name", "CUDA_VISIBLE_DEVICES"}})});
  EXPECT_THAT(ExplainPod(facts).details,
              ElementsAre(StartsWith("Container c sets CUDA_VISIBLE_DEVICES")));
}

TEST(Why, NamesARuntimeClassThatMayBypassNvidiasRuntime) {
  const auto evidence = [](const std::string& runtime, const char* strategy) {
    PodFacts facts = Pod("nodeName: n1, runtimeClassName: " + runtime + ",", "phase: Running");
    report::DeviceListReport& list = facts.plugin.report.emplace().device_list.emplace();
    list.strategy = strategy;
    list.needs.emplace_back().met = true;
    return EvidenceOf(facts, /*with_gpus=*/true);
  };
  EXPECT_THAT(evidence("sandbox", "envvar"), ElementsAre(HasSubstr("its runtime class sandbox")));
  EXPECT_THAT(evidence("nvidia", "envvar"), testing::IsEmpty());
  EXPECT_THAT(evidence("sandbox", "driver-mounts"), testing::IsEmpty());
}

TEST(Why, AFailedPodGetsTheFaultsFromTheTimeInWhichItRan) {
  const auto explain = [](const std::string& device, const std::string& time) {
    PodFacts facts = Pod("nodeName: n1,",
                         "phase: Failed, startTime: '2026-01-01T08:00:00Z', containerStatuses: [{"
                         "state: {terminated: {exitCode: 1, finishedAt: '2026-01-01T09:00:00Z'}}, "
                         "allocatedResourcesStatus: [{name: nvidia.com/gpu, resources: [" +
                             device + "]}]}]");
    facts.plugin.report = Report("gpus: [{index: 0, uuid: GPU-a}, {index: 1, uuid: GPU-b}]");
    report::GpuReport& gpu = facts.plugin.report->gpus[1];
    gpu.mig_devices.emplace_back().uuid = "MIG-b";
    gpu.past_faults = {{"2026-01-01T" + time + "Z", {"Xid48"}}};
    return ExplainPod(facts);
  };
  const auto has_line = [](const std::string& line) { return testing::Contains(line); };
  const auto has_no_fault = testing::Each(testing::Not(HasSubstr("Xid48")));
  const std::string fault = "GPU 1 had a fault at 2026-01-01T09:00:30Z: Xid48";
  const Answer answer = explain("{resourceID: GPU-b, health: Unhealthy}", "09:00:30");
  EXPECT_EQ(answer.text, "it has failed on node n1, where its GPU was Unhealthy");
  EXPECT_THAT(answer.details, has_line("Its " + fault));
  EXPECT_THAT(explain("{resourceID: 'MIG-b::1'}", "09:00:30").details, has_line("Its " + fault));
  for (const char* device : {"", "{resourceID: gpu.nvidia.com/n1/gpu-1}"}) {
    EXPECT_THAT(explain(device, "09:00:30").details,
                has_line(fault + ". The pod may have had another GPU"));
  }
  EXPECT_THAT(explain("{resourceID: GPU-a}", "09:00:30").details, has_no_fault);
  EXPECT_THAT(explain("{resourceID: GPU-b}", "07:59:59").details, has_no_fault);
  EXPECT_THAT(explain("{resourceID: GPU-b}", "09:01:01").details, has_no_fault);
}

TEST(Why, Text) {
  EXPECT_EQ(
      AnswerText("ml/p", {.text = "no node", .details = {"one two three"}, .next_step = "wait"},
                 {"four five six"}, {"events"}, 12),
      "ml/p: no\nnode.\n  one two\n  three\n  Not known:\n  events\n"
      "Evidence:\n  four five\n  six\nNext step:\nwait\n");
}

}  // namespace
}  // namespace ndp::kubectl
