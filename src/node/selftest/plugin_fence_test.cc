#include "selftest/plugin_fence.h"

#include <gtest/gtest.h>

namespace ndp::selftest {
namespace {

TEST(PluginFence, CountsOnlyForTheWholeGpuAndAfterItsAge) {
  using std::chrono::seconds;
  const WallTime now(std::chrono::hours(500'000));
  const auto fence = [&](Target target, int age, std::optional<WallTime> until = {}) {
    return Condition{.target = std::move(target),
                     .reason = Reason::kFenced,
                     .since = now - seconds(age),
                     .until = until};
  };
  const Target gpu{.gpu = "GPU-a"};
  const struct {
    const char* scene;
    std::vector<Condition> conditions;
    std::optional<Duration> wait;
  } rows[] = {{"none", {}, std::nullopt},
              {"new", {fence(gpu, 3)}, seconds(7)},
              {"old", {fence(gpu, 60)}, seconds(0)},
              {"both", {fence(gpu, 60), fence(gpu, 3)}, seconds(0)},
              {"just changed twice", {fence(gpu, -1)}, seconds(11)},
              {"the clock was set back", {fence(gpu, -3600)}, std::nullopt},
              {"expires soon", {fence(gpu, 60, now + seconds(59))}, std::nullopt},
              {"expires later", {fence(gpu, 60, now + seconds(61))}, seconds(0)},
              {"another GPU", {fence({.gpu = "GPU-b"}, 60)}, std::nullopt},
              {"a MIG device", {fence({.gpu = "GPU-a", .gpu_instance = 1}, 60)}, std::nullopt},
              {"a fault",
               {{.target = gpu, .reason = Reason::kGpuMissing, .since = now - seconds(60)}},
               std::nullopt}};
  for (const auto& row : rows) {
    report::NodeReport node;
    for (const Condition& each : row.conditions) node.conditions.push_back({each});
    EXPECT_EQ(TimeUntilFenced(node, "GPU-a", now), row.wait) << row.scene;
  }
}

}  // namespace
}  // namespace ndp::selftest
