#include "agent/node_condition.h"

#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "testing/manual_clock.h"
#include "testing/run_until.h"

namespace ndp::agent {
namespace {

// An agent with one condition, and an API server that has its Node.
struct ConditionScene {
  static constexpr char kEarlier[] = "2020-01-01T00:00:00Z";

  explicit ConditionScene(const std::string& type = "HardwareReady")
      : condition(
            program, type, [] {}, [this](const Verdict& own) { return newest.value_or(own); }) {
    settings.cluster.node_name = "n1";
  }

  // Another program, or another agent, writes the condition.
  void Put(const Verdict& verdict) {
    stored = {doc::MapOf({{"type", condition.type()},
                          {"status", verdict.status},
                          {"reason", verdict.reason},
                          {"message", verdict.message},
                          {"lastTransitionTime", kEarlier}})};
  }
  doc::Value Node() const {
    return doc::MapOf({{"metadata", doc::MapOf({{"uid", uid}})},
                       {"status", doc::MapOf({{"conditions", stored}})}});
  }

  // Answers all requests. Returns whether one of them has changed the Node.
  bool Writes() {
    bool written = false;
    while (AwaitRequest()) {
      auto [request, done] = *std::exchange(pending, std::nullopt);
      if (request.method == kube::ApiRequest::Method::kPatch) {
        stored = {request.body.At("status").At("conditions").items()[0]};
        written = true;
      }
      done({.status = 200, .body = Node()});
    }
    return written;
  }

  // The client sends from a timer without a delay, which expires no later than this one.
  bool AwaitRequest() {
    bool expired = false;
    const auto timer = loop->After({}, [&expired] { expired = true; });
    EXPECT_TRUE(RunUntil(*loop, [&] { return expired; }));
    return pending.has_value();
  }

  config::Settings settings;
  ManualClock clock;
  std::unique_ptr<os::EventLoop> loop = os::EventLoop::Create().value();
  std::string uid = "first";
  std::vector<doc::Value> stored;
  std::optional<Verdict> newest;  // by a report that the agent has not read yet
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
  NodeCondition condition;
};

// Repair programs count their wait from that time.
TEST(NodeConditionTest, OnlyANewStatusIsATransition) {
  const struct {
    Verdict wanted;
    bool writes, transition;
  } rows[] = {{{"False", "Xid48", "GPU 0"}, false, false},
              {{"False", "Xid48", "GPU 0, 1"}, true, false},
              {{"False", "Xid79", "GPU 0"}, true, false},
              {{"True", "Xid48", "GPU 0"}, true, true}};
  for (const auto& row : rows) {
    ConditionScene scene;
    scene.Put({"False", "Xid48", "ndp: GPU 0"});
    scene.condition.Set(row.wanted, /*insists=*/true);
    EXPECT_EQ(scene.Writes(), row.writes);
    EXPECT_TRUE(scene.condition.is_sent());
    EXPECT_EQ(scene.stored.at(0).TextAt("lastTransitionTime"),
              row.transition ? FormatWallTime(scene.clock.Wall()) : ConditionScene::kEarlier);
  }
}

TEST(NodeConditionTest, TheConditionOfAnotherProgramIsLeftAloneUntilItIsRemoved) {
  for (const bool watch_has_seen_it : {false, true}) {
    ConditionScene scene;
    scene.Put({"False", "Theirs", "a fan has failed"});
    if (watch_has_seen_it) scene.condition.OnNode(scene.Node());
    scene.condition.Set({"True", "NoRepairNeeded", "all is well"}, /*insists=*/true);
    EXPECT_FALSE(scene.Writes());
    EXPECT_NE(scene.condition.other_writer_since(), "");
    EXPECT_EQ(scene.condition.present(), Verdict());
    scene.stored.clear();
    scene.condition.OnNode(scene.Node());
    EXPECT_TRUE(scene.Writes());
    scene.condition.OnNode(scene.Node());
    EXPECT_EQ(scene.condition.other_writer_since(), "");
    EXPECT_EQ(scene.condition.present(), (Verdict{"True", "NoRepairNeeded", "all is well"}));
  }
}

TEST(NodeConditionTest, AnAgentWithoutItsPluginRestoresOnlyAConditionThatIsGone) {
  const auto overwrite = [](ConditionScene& s) { s.Put({"True", "NoFaults", ""}); };
  const struct {
    const char* what;
    bool insists;
    void (*change)(ConditionScene&);
    bool writes;
  } rows[] = {
      {"unchanged", true, [](auto&) {}, false},
      {"changed", true, overwrite, true},
      {"changed by the other pod of an upgrade", false, overwrite, false},
      {"changed by an agent that has read the newest report", true,
       [](auto& s) {
         s.newest = {"True", "NoFaults", ""};
         s.Put(*s.newest);
       },
       false},
      {"changed, and the newest report has another fault", true,
       [](auto& s) {
         s.newest = {"False", "Xid79", "GPU 1"};
         s.Put({"True", "NoFaults", ""});
       },
       true},
      {"removed", false, [](auto& s) { s.stored.clear(); }, true},
      {"the Node was replaced", false,
       [](auto& s) {
         s.uid = "second";
         s.Put({"True", "NoFaults", ""});
       },
       true},
  };
  for (const auto& row : rows) {
    ConditionScene scene(kGpuHealthy);
    scene.condition.Set({"False", "Xid48", "GPU 0"}, row.insists);
    ASSERT_TRUE(scene.Writes());
    row.change(scene);
    scene.condition.OnNode(scene.Node());
    EXPECT_EQ(scene.Writes(), row.writes) << row.what;
  }
}

}  // namespace
}  // namespace ndp::agent
