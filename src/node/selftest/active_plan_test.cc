#include "selftest/active_plan.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace ndp::selftest {
namespace {

constexpr std::uint64_t kMiB = 1 << 20;

TEST(ActivePlan, TakesAllMemoryOnlyIfNobodyElseCanNeedIt) {
  using enum Extent;
  constexpr LinkRates kLink{{5, 16}, {5, 16}};
  constexpr GpuTraits kUsual{.link = kLink}, kExclusive{.is_exclusive = true, .link = kLink};
  const struct {
    const char* scene;
    ActiveFacts facts;
    Extent extent;
    bool judges_speed = false;
    const char* step = "";
  } rows[] = {
      {"no plugin", {.traits = kUsual}, kAllMemory, true},
      {"a plugin",
       {.index = 3, .traits = kUsual, .plugin_runs = true},
       kSomeMemory,
       false,
       "fence 3"},
      {"a fence", {.traits = kUsual, .plugin_runs = true, .is_fenced = true}, kAllMemory, true},
      {"a pod", {.traits = kUsual, .in_pod = true}, kSomeMemory, false, "on its node"},
      {"WSL", {.traits = {.is_on_wsl = true, .link = kLink}}, kSomeMemory, false, "without WSL"},
      {"shared memory", {.traits = kUsual, .shares_memory = true}, kSomeMemory, false, "vendor"},
      {"a display",
       {.traits = {.has_display = true, .link = kLink}},
       kSomeMemory,
       false,
       "display"},
      {"a process",
       {.traits = kUsual, .may_have_process = true},
       kSomeMemory,
       false,
       "even-if-used"},
      {"a process and a fence",
       {.traits = kUsual, .may_have_process = true, .plugin_runs = true, .is_fenced = true},
       kSomeMemory,
       false,
       "even-if-used"},
      {"exclusive", {.traits = kExclusive}, kAllMemory, true},
      {"exclusive, a plugin",
       {.traits = kExclusive, .plugin_runs = true},
       kKernelOnly,
       false,
       "fence"},
      {"exclusive, a fence",
       {.traits = kExclusive, .plugin_runs = true, .is_fenced = true},
       kAllMemory,
       true},
      {"a pod under MPS",
       {.traits = kExclusive, .in_pod = true, .plugin_runs = true},
       kSomeMemory,
       false,
       "on its node"},
      {"enough host memory", {.traits = kUsual, .host_bytes_left = 1024 * kMiB}, kAllMemory, true},
      {"too little",
       {.traits = kUsual, .host_bytes_left = 1024 * kMiB - 1},
       kKernelOnly,
       false,
       "limit"},
      {"MIG", {.traits = kUsual, .is_mig_device = true}, kAllMemory},
      {"a vGPU", {.traits = {.is_vgpu = true, .link = kLink}}, kAllMemory},
      {"confidential", {.traits = {.is_confidential = true, .link = kLink}}, kAllMemory},
      {"no PCIe link", {}, kAllMemory}};
  for (const auto& row : rows) {
    SCOPED_TRACE(row.scene);
    const ActivePlan plan = PlanActiveChecks(row.facts);
    EXPECT_EQ(plan.extent, row.extent);
    EXPECT_EQ(plan.judges_speed, row.judges_speed);
    EXPECT_EQ(plan.limit.empty(), row.extent == kAllMemory);
    EXPECT_THAT(plan.next_step, testing::HasSubstr(row.step));
  }
}

TEST(ActivePlan, LeavesMemoryFree) {
  EXPECT_EQ(BytesToTest(Extent::kAllMemory, 80'001 * kMiB), 79'872 * kMiB);
  EXPECT_EQ(BytesToTest(Extent::kSomeMemory, 80'001 * kMiB), 254 * kMiB);
  for (const Extent extent : {Extent::kSomeMemory, Extent::kAllMemory}) {
    EXPECT_EQ(BytesToTest(extent, 200 * kMiB), 72 * kMiB);
    EXPECT_EQ(BytesToTest(extent, 129 * kMiB), 0U);
    EXPECT_EQ(BytesToTest(extent, 5 * kMiB), 0U);
  }
}

}  // namespace
}  // namespace ndp::selftest
