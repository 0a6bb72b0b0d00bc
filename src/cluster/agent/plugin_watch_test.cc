#include "agent/plugin_watch.h"

#include <gtest/gtest.h>

#include <chrono>
#include <optional>
#include <string>

#include "doc/json.h"
#include "os/file.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::agent {
namespace {

TEST(PluginWatch, TheTimeOfAnUnusableOrFailedDriverBeginsAfterAnUpgrade) {
  using enum report::DriverState;
  const TempDir directory;
  const auto lock = os::FileLock::OfDirectory(directory.path());
  ASSERT_TRUE(lock.ok());
  config::Settings settings;
  settings.cluster.agent_dir = directory.path().string();
  settings.cluster.repair_condition = "Repair";
  const auto loop = os::EventLoop::Create().value();
  ManualClock clock;
  kube::ApiClient api(*loop, clock, {}, {});
  const NodeProgram program{settings, *loop, clock, api};
  PluginWatch watch(program, [] {});
  const auto since_after = [&](const report::PluginState& state) {
    clock.Advance(std::chrono::minutes(1));
    EXPECT_TRUE(os::AtomicWriteFile(directory.path() / report::PluginState::kFile,
                                    report::PluginStateText(state))
                    .ok());
    EXPECT_TRUE(RunUntil(*loop, [&] { return watch.facts().state == state; }));
    return watch.facts().unusable_since;
  };
  const auto since_after_label = [&](const std::string& state) {
    clock.Advance(std::chrono::minutes(1));
    watch.OnNode(
        doc::ParseJson(R"({"labels": {"nvidia.com/gpu-driver-upgrade-state": ")" + state + "\"}}")
            .value());
    return watch.facts().unusable_since;
  };

  EXPECT_EQ(since_after({.driver = kUnusable, .driver_unloaded = true}), std::nullopt);
  const std::optional<WallTime> first = since_after({.driver = kUnusable});
  EXPECT_EQ(first, clock.Wall());
  EXPECT_EQ(since_after({.driver = kUnusable, .driver_error = "another"}), first);
  EXPECT_EQ(since_after_label("pod-restart-required"), std::nullopt);
  const std::optional<WallTime> second = since_after_label("upgrade-done");
  EXPECT_EQ(second, clock.Wall());
  EXPECT_EQ(since_after({.driver = kWorks}), std::nullopt);

  since_after({.driver = kFailed});
  since_after_label("pod-restart-required");
  clock.Advance(settings.cluster.repair_driver_wait);
  since_after_label("upgrade-done");
  EXPECT_FALSE(watch.facts().driver_stays_away);
  clock.Advance(settings.cluster.repair_driver_wait);
  EXPECT_TRUE(RunUntil(*loop, [&] { return watch.facts().driver_stays_away; }));
}

// A terminating agent exits once the lock is gone, and must have said its last word by then.
TEST(PluginWatch, APeekDoesNotAnticipateThePoll) {
  const TempDir directory;
  std::optional lock = os::FileLock::OfDirectory(directory.path()).value();
  config::Settings settings;
  settings.cluster.agent_dir = directory.path().string();
  settings.cluster.node_condition = true;
  const auto loop = os::EventLoop::Create().value();
  ManualClock clock;
  kube::ApiClient api(*loop, clock, {}, {});
  const NodeProgram program{settings, *loop, clock, api};
  PluginWatch watch(program, [] {});
  watch.ExpectEnd();
  lock.reset();

  EXPECT_EQ(watch.Peek().life, PluginLife::kDown);
  EXPECT_EQ(watch.facts().life, PluginLife::kRuns);
  EXPECT_TRUE(watch.is_locked());
  ASSERT_TRUE(RunUntil(*loop, [&] { return !watch.is_locked(); }));
  EXPECT_EQ(watch.facts().life, PluginLife::kDown);
}

}  // namespace
}  // namespace ndp::agent
