#include "agent/evictor.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <chrono>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "doc/json.h"
#include "os/file.h"
#include "report/json.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::agent {
namespace {

using namespace std::chrono_literals;

constexpr char kWholeEviction[] = "probe a, read a, mark a, delete a";

// An agent whose plugin runs, and an API server with the chart's policy. The pod "a" has run for an
// hour when its GPU breaks.
struct EvictorScene {
  EvictorScene() {
    settings.cluster.agent_dir = directory.path().string();
    StartPlugin();
    Report({Fault("a")});
  }

  void StartPlugin() { plugin = os::FileLock::OfDirectory(directory.path()).value(); }

  report::ConditionReport Fault(const std::string& pod) const {
    report::ConditionReport fault{{.target = {.gpu = "GPU-" + pod},
                                   .reason = Reason::Xid(79),
                                   .blocks = true,
                                   .remedy = Remedy::kReboot,
                                   .since = clock.Wall()}};
    fault.pods = {"uid-" + pod};
    fault.pod_names = {{"uid-" + pod, "ml/" + pod}};
    return fault;
  }

  void Report(std::vector<report::ConditionReport> faults) {
    report::NodeReport node;
    node.conditions = std::move(faults);
    directory.Write("node.json", doc::ToJson(report::ToNodeFile(node)));
    evictor.ReadFaults();
  }

  static std::string StepOf(const kube::ApiRequest& request) {
    if (request.method == kube::ApiRequest::Method::kUpdate) return "mark";
    if (request.body.Find("dryRun") == nullptr) return "delete";
    return request.body.Find("gracePeriodSeconds") != nullptr ? "probe" : "read";
  }

  static kube::ApiResponse Failure(int status, const char* message = "no") {
    return {.status = status, .body = doc::MapOf({{"message", message}}), .error = message};
  }

  // Lets the time pass, polls once, and answers the requests that follow. Returns their steps.
  std::string After(Duration time) {
    clock.Advance(time);
    evictor.ReadFaults();
    std::string steps;
    while (AwaitRequest()) {
      auto [request, done] = *std::exchange(pending, std::nullopt);
      const std::string step = StepOf(request);
      const std::string pod = request.path.substr(sizeof "/api/v1/namespaces/ml/pods", 1);
      steps.append(steps.empty() ? "" : ", ").append(step).append(" ").append(pod);
      sent[step] = request;
      if (during.contains(step)) during.at(step)();
      done(answers.at(step));
    }
    return steps;
  }

  // The client sends from a timer without a delay, which expires no later than this one.
  bool AwaitRequest() {
    bool expired = false;
    const auto timer = loop->After({}, [&expired] { expired = true; });
    EXPECT_TRUE(RunUntil(*loop, [&] { return expired; }));
    return pending.has_value();
  }

  std::string EventReasons() const {
    std::string reasons;
    for (const FaultEvent& event : evictor.Events()) reasons += event.reason;
    return reasons;
  }

  TempDir directory;
  std::optional<os::FileLock> plugin;
  config::Settings settings;
  ManualClock clock;
  std::unique_ptr<os::EventLoop> loop = os::EventLoop::Create().value();
  // All three by step.
  std::map<std::string, kube::ApiResponse> answers = {
      {"probe", Failure(422, "ndp evicts only some pods")},
      {"read",
       {.status = 200,
        .body = doc::MapOf(
            {{"status", doc::MapOf({{"startTime", FormatWallTime(clock.Wall() - 1h)}})}})}},
      {"mark", {.status = 200}},
      {"delete", {.status = 200}}};
  std::map<std::string, std::function<void()>> during;
  std::map<std::string, kube::ApiRequest> sent;
  std::optional<std::pair<kube::ApiRequest, kube::ApiClient::Done>> pending;
  kube::ApiClient api{*loop,
                      clock,
                      {},
                      {.per_second = 0},
                      [this](const kube::ApiRequest& request, kube::ApiClient::Done done) {
                        pending.emplace(request, std::move(done));
                        return std::shared_ptr<void>();
                      }};
  NodeProgram program{settings, *loop, clock, api};
  Evictor evictor{program, [] {}};
};

TEST(Evictor, APodIsEvictedOnceAfterTheKubeletHasReportedTheBrokenGpu) {
  EvictorScene scene;
  EXPECT_EQ(scene.After(14s), "");
  EXPECT_EQ(scene.After(1s), kWholeEviction);
  EXPECT_EQ(scene.EventReasons(), "GpuEviction");
  EXPECT_EQ(scene.After(1h), "");
}

TEST(Evictor, ANewPodWithTheSameNameIsNeverDeleted) {
  EvictorScene scene;
  ASSERT_EQ(scene.After(15s), kWholeEviction);
  for (const char* step : {"probe", "read", "delete"}) {
    EXPECT_EQ(scene.sent.at(step).path, "/api/v1/namespaces/ml/pods/a") << step;
    EXPECT_EQ(scene.sent.at(step).body.At("preconditions").TextAt("uid"), "uid-a") << step;
  }
  EXPECT_EQ(scene.sent.at("delete").body.Find("gracePeriodSeconds"), nullptr);
}

TEST(Evictor, TheMarkReplacesAnOlderOneAndHasNoTraceOfTheDryRun) {
  EvictorScene scene;
  scene.settings.cluster.evict_min_age = {};
  scene.answers["read"].body = *doc::ParseJson(R"({
      "metadata": {"uid": "uid-a", "deletionTimestamp": "t", "deletionGracePeriodSeconds": 30},
      "status": {"conditions": [{"type": "DisruptionTarget"}, {"type": "Ready"}]}})");
  ASSERT_EQ(scene.After(15s), kWholeEviction);
  const doc::Value& marked = scene.sent.at("mark").body;
  EXPECT_EQ(doc::ToJson(marked.At("metadata")), R"({"uid":"uid-a"})");
  std::vector<std::string> conditions;
  for (const doc::Value& each : marked.At("status").At("conditions").items())
    conditions.push_back(each.TextAt("type") + "=" + each.TextAt("status"));
  EXPECT_THAT(conditions, testing::ElementsAre("Ready=", "DisruptionTarget=True"));
}

TEST(Evictor, AnEvictionStopsAsSoonAsItsCauseIsInDoubt) {
  const std::pair<const char*, void (*)(EvictorScene&)> changes[] = {
      {"the fault clears", [](EvictorScene& s) { s.Report({}); }},
      {"the fault clears and returns",
       [](EvictorScene& s) {
         s.Report({});
         s.Report({s.Fault("a")});
       }},
      {"the plugin terminates",
       [](EvictorScene& s) {
         s.plugin.reset();
         s.evictor.ReadFaults();
       }},
      {"the report becomes unreadable",
       [](EvictorScene& s) {
         s.directory.Write("node.json", "{");
         s.evictor.ReadFaults();
       }},
  };
  const std::pair<const char*, const char*> moments[] = {{"probe", "probe a, read a"},
                                                         {"read", "probe a, read a"},
                                                         {"mark", "probe a, read a, mark a"}};
  for (const auto& [what, change] : changes) {
    for (const auto& [step, requests] : moments) {
      EvictorScene scene;
      scene.during[step] = [&] { change(scene); };
      EXPECT_EQ(scene.After(15s), requests) << what << " during " << step;
      EXPECT_EQ(scene.EventReasons(), "") << what << " during " << step;
    }
  }
}

TEST(Evictor, TheReportOfATerminatedPluginEvictsNothing) {
  EvictorScene scene;
  scene.plugin.reset();
  EXPECT_EQ(scene.After(1h), "");
  scene.StartPlugin();
  EXPECT_EQ(scene.After(0s), "") << "the kubelet must hear from the new plugin first";
  EXPECT_EQ(scene.After(15s), kWholeEviction);
}

TEST(Evictor, APodWhoseNameIsUnknownWaitsForIt) {
  EvictorScene scene;
  report::ConditionReport fault = scene.Fault("a");
  fault.pod_names.clear();
  scene.Report({fault});
  EXPECT_EQ(scene.After(1min), "");
  scene.Report({scene.Fault("a")});
  EXPECT_EQ(scene.After(0s), kWholeEviction);
}

TEST(Evictor, AFailedRequestIsRetriedAfterAPauseUnlessThePodIsGone) {
  const struct {
    const char* step;
    int status;
    const char *requests, *event, *later;
  } rows[] = {
      {"probe", 500, "probe a, read a", "", kWholeEviction},
      {"read", 403, "probe a, read a", "GpuEvictionSkipped", kWholeEviction},
      {"read", 404, "probe a, read a", "", ""},
      {"mark", 409, "probe a, read a, mark a", "", kWholeEviction},
      {"mark", 404, "probe a, read a, mark a", "", ""},
      {"delete", 500, kWholeEviction, "", kWholeEviction},
      {"delete", 404, kWholeEviction, "", ""},
  };
  for (const auto& row : rows) {
    SCOPED_TRACE(row.step + (" " + std::to_string(row.status)));
    EvictorScene scene;
    const auto good = std::exchange(scene.answers[row.step], EvictorScene::Failure(row.status));
    EXPECT_EQ(scene.After(15s), row.requests);
    EXPECT_EQ(scene.EventReasons(), row.event);
    scene.answers[row.step] = good;
    EXPECT_EQ(scene.After(0s), "");
    EXPECT_EQ(scene.After(1s), row.later);
  }
}

TEST(Evictor, AYoungPodStaysUntilANewFault) {
  EvictorScene scene;
  scene.settings.cluster.evict_min_age = 90min;
  EXPECT_EQ(scene.After(15s), "probe a, read a");
  EXPECT_EQ(scene.After(1h), "");
  EXPECT_EQ(scene.EventReasons(), "GpuEvictionSkipped");
  EXPECT_EQ(scene.evictor.Events().at(0).time, FormatWallTime(scene.clock.Wall()))
      << "the event is renewed before the API server drops it";
  scene.Report({scene.Fault("a")});
  EXPECT_EQ(scene.After(15s), kWholeEviction);
}

TEST(Evictor, APodThatMayStayIsWatchedAndLeavesAtItsDeadline) {
  EvictorScene scene;
  report::ConditionReport fault = scene.Fault("a");
  fault.evict_at = scene.clock.Wall() + 26s;
  scene.Report({fault});
  EXPECT_EQ(scene.After(15s), "probe a, read a");
  EXPECT_EQ(scene.After(9s), "");
  EXPECT_EQ(scene.After(1s), "probe a, read a");
  EXPECT_EQ(scene.After(1s), kWholeEviction);
}

TEST(Evictor, PodsAreExaminedOneAtATimeAndThoseThatMustLeaveComeFirst) {
  EvictorScene scene;
  report::ConditionReport drain = scene.Fault("a");
  drain.evict_at = scene.clock.Wall() + 1h;
  scene.Report({drain, scene.Fault("b")});
  scene.during["read"] = [&scene] { scene.evictor.ReadFaults(); };
  // The evictor's own timer may have begun the next pod.
  const std::string first = scene.After(15s);
  EXPECT_THAT(first, testing::StartsWith("probe b, read b, mark b, delete b"));
  EXPECT_THAT(first + scene.After(0s), testing::EndsWith("probe a, read a"));
}

}  // namespace
}  // namespace ndp::agent
