#include "health/partial_use.h"

#include <gtest/gtest.h>

#include "testing/temp_dir.h"

namespace ndp::health {
namespace {

class SumByPodTest : public ::testing::Test {
 protected:
  UseByPod Sum(const nvml::UseByPid& processes, std::optional<unsigned> gpu_load = 50) {
    const std::vector<std::string> pods = {"a-1", "a-12"};
    return SumByPod(processes, pods, gpu_load, os::HostFs(dir_.path()));
  }
  TempDir dir_;
};

TEST_F(SumByPodTest, FindsThePodWithEachCgroupDriver) {
  const std::pair<const char*, std::string> cases[] = {
      {"0::/kubepods/burstable/poda-12/c0ffee\n", "a-12"},
      {"0::/kubepods.slice/kubepods-poda_1.slice/cri-containerd-c0ffee.scope\n", "a-1"},
      {"0::/../../kubepods-besteffort-poda_12.slice/crio-c0ffee.scope/container\n", "a-12"},
      {"0::/../../poda-1/c0ffee\n", "a-1"},
      {"9:rdma:/\n8:memory:/kubepods/poda-1/c0ffee\n0::/\n", "a-1"},
      {"1:cpu:/system.slice/kubepods-burstable-poda_1.slice:cri-containerd:c0ffee\n", "a-1"},
      {"0::/kubepods/poda-12/c0ffee/poda-1/inner\n", "a-12"},
      {"0::/kubepods/poda-123/c0ffee\n", ""},
      {"0::/system.slice/gdm.service\n", ""},
      {"", ""},
  };
  for (const auto& [cgroups, pod] : cases) {
    dir_.Write("proc/7/cgroup", cgroups);
    const UseByPod sums = Sum({{7, {100, 5}}});
    EXPECT_EQ(sums.empty() ? "" : sums.begin()->first, pod) << cgroups;
  }
}

TEST_F(SumByPodTest, GivesOnlySumsThatAreKnown) {
  dir_.Write("proc/7/cgroup", "0::/kubepods/poda-1/first\n");
  dir_.Write("proc/8/cgroup", "0::/kubepods/poda-1/second\n");
  const struct {
    const char* what;
    nvml::UseByPid processes;
    std::optional<unsigned> gpu_load;
    nvml::ProcessUse sum;
  } cases[] = {
      {"two containers", {{7, {100, 5}}, {8, {20, 30}}}, 50, {120, 35}},
      {"more than all the time", {{7, {1, 70}}, {8, {1, 60}}}, 100, {2, 100}},
      {"unknown memory", {{7, {100, 5}}, {8, {std::nullopt, 1}}}, 50, {std::nullopt, 6}},
      {"unknown load", {{7, {1, std::nullopt}}, {8, {1, 9}}}, 50, {2, std::nullopt}},
      {"another process works", {{7, {1, 0}}, {9, {20, 50}}}, 50, {1, 0}},
      {"the GPU is idle", {{7, {1, 0}}}, 0, {1, 0}},
      {"no process explains the load", {{7, {1, 0}}}, 50, {1, std::nullopt}},
      {"the GPU tells no load", {{7, {1, 0}}}, std::nullopt, {1, std::nullopt}},
  };
  for (const auto& each : cases) {
    EXPECT_EQ(Sum(each.processes, each.gpu_load), (UseByPod{{"a-1", each.sum}})) << each.what;
  }
}

TEST(MeanLoadPercent, IsZeroOnlyWithoutWork) {
  const struct {
    std::optional<double> mean;
    std::optional<unsigned> momentary, load;
  } cases[] = {{0.0, 0, 0},
               {0.049, 0, 0},
               {0.05, 0, 1},
               {1.49, 0, 1},
               {9.7, 100, 10},
               {100.0, 0, 100},
               {std::nullopt, 87, 87},
               {std::nullopt, std::nullopt, std::nullopt}};
  for (const auto& each : cases) {
    EXPECT_EQ(
        MeanLoadPercent({.load_percent = each.momentary, .mean = {.load_percent = each.mean}}),
        each.load)
        << each.mean.value_or(-1);
  }
}

TEST(IdlePods, AreThoseWithoutLoadOrVideo) {
  using Times = std::map<std::string, WallTime>;
  const WallTime then(std::chrono::seconds(100)), now(std::chrono::seconds(130));
  const nvml::ProcessUse idle{.load_percent = 0}, busy{.load_percent = 1};
  const nvml::ProcessUse video{.load_percent = 0, .uses_video = true};
  const struct {
    const char* what;
    PartialUse use;
    Times idle_since;
  } cases[] = {
      {"both are idle", {.pods = {{"old", idle}, {"new", idle}}}, {{"old", then}, {"new", now}}},
      {"one works", {.pods = {{"old", busy}, {"new", idle}}}, {{"new", now}}},
      {"the load is unknown", {.pods = {{"old", nvml::ProcessUse()}}}, {}},
      {"one encodes",
       {.pods = {{"old", idle}, {"new", video}}, .uses_video = true},
       {{"old", then}}},
      {"an unknown one encodes", {.pods = {{"old", idle}, {"new", idle}}, .uses_video = true}, {}},
  };
  for (const auto& each : cases) {
    EXPECT_EQ(IdlePods(each.use, {.idle_since = {{"old", then}}}, now), each.idle_since)
        << each.what;
  }
}

}  // namespace
}  // namespace ndp::health
