#include "agent/events.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace ndp::agent {
namespace {

using ::testing::ElementsAre;

report::NodeReport FaultyNode() {
  report::NodeReport node;
  const auto add = [&](const char* reason, std::optional<unsigned> gpu, const char* message,
                       int second) -> report::ConditionReport& {
    report::ConditionReport& condition = node.conditions.emplace_back();
    condition.reason = Reason::Named(reason);
    condition.index = gpu;
    condition.blocks = gpu.has_value();
    condition.message = message;
    if (gpu) condition.next_step = "reset the GPU";
    condition.since = WallTime(std::chrono::hours(18) + std::chrono::seconds(second));
    return condition;
  };
  add("Planned", 5, "m", 0).cause = Cause::kTransition;
  add("Xid79", 5, "XID 79", 2).pod_names = {{"p1", "a/one"}, {"p2", "a/two"}};
  add("RowRemapPending", 5, "m", 0).blocks = false;
  add("Xid79", 3, "XID 79", 1).pod_names = {{"p1", "a/one"}};
  add("ConfigInvalid", std::nullopt, "line 3", 0);
  return node;
}

std::vector<std::string> Lines(const std::vector<FaultEvent>& events) {
  std::vector<std::string> lines;
  for (const FaultEvent& event : events) {
    lines.push_back(event.Name() + " " + event.time.substr(11, 8) + " " + event.Text());
  }
  return lines;
}

TEST(Events, OneForEachObjectAndReason) {
  EXPECT_THAT(Lines(EventsOf(FaultyNode(), "n1")),
              ElementsAre("n1.xid79 18:00:02 GPU 3, 5: XID 79. Next step: reset the GPU",
                          "n1.rowremappending 18:00:00 GPU 5: m. Next step: reset the GPU",
                          "n1.configinvalid 18:00:00 line 3",
                          "p1.xid79 18:00:02 GPU 3, 5: XID 79. Next step: reset the GPU",
                          "p2.xid79 18:00:02 GPU 5: XID 79. Next step: reset the GPU"));
  EXPECT_THAT(EventsOf(report::NodeReport(), "n1"), ElementsAre());
}

TEST(Events, LastingWarningsOfTheConfigurationAreOneShortEvent) {
  report::NodeReport node;
  for (const char* message : {"waits", "a", "b", "c", "d", "e", "f"}) {
    node.conditions.emplace_back().reason = Reason::kConfigWarning;
    node.conditions.back().message = message;
    node.conditions.back().since = WallTime();
  }
  node.conditions.front().remedy = Remedy::kWait;
  EXPECT_THAT(Lines(EventsOf(node, "n1")),
              ElementsAre("n1.configwarning 00:00:00 a | b | c | d | e"));
}

TEST(Events, NoInvalidNameReachesAUrl) {
  report::NodeReport node = FaultyNode();
  node.conditions.resize(3);
  node.conditions[1].pod_names = {{"p1", "a/one"},
                                  {"p2", "../nodes/n2"},
                                  {"p3", "a?x/b"},
                                  {"p4", "no-namespace"},
                                  {"../p5", "a/five"}};
  node.conditions[2].reason = Reason::Named("Xid79/../x");
  node.conditions[2].blocks = true;
  std::vector<std::string> names;
  for (const FaultEvent& event : EventsOf(node, "n1")) names.push_back(event.Name());
  EXPECT_THAT(names, ElementsAre("n1.xid79", "p1.xid79"));
}

TEST(Events, EachGpuKeepsItsOwnNextStep) {
  report::NodeReport node = FaultyNode();
  node.conditions[1].next_step = "reboot";
  EXPECT_EQ(EventsOf(node, "n1")[0].Text(),
            "GPU 3: XID 79. Next step: reset the GPU | GPU 5: XID 79. Next step: reboot");
}

}  // namespace
}  // namespace ndp::agent
