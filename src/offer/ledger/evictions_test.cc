#include "ledger/evictions.h"

#include <gtest/gtest.h>

#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "testing/manual_clock.h"
#include "testing/test_machine.h"

namespace ndp::ledger {
namespace {

using namespace std::chrono_literals;

// Two whole GPUs that no pod holds.
struct EvictionScene {
  EvictionScene() {
    ledger.machine = machine;
    for (const char* uuid : {"GPU-0", "GPU-1"}) {
      ledger.gpus.push_back({.uuid = uuid, .occupancy = report::Occupancy::kFree});
      Advertise(1, uuid);
    }
    settings.dra.evict = true;
  }

  void Advertise(int ids, const char* uuid = "GPU-0") {
    ledger.devices[{"nvidia.com/gpu", uuid}].ids = ids;
  }

  Condition Fault(const Reason& reason, Remedy remedy = Remedy::kReset) const {
    return {.target = {.gpu = "GPU-0"},
            .reason = reason,
            .blocks = true,
            .remedy = remedy,
            .since = clock.Wall()};
  }
  Condition Drain() const {
    Condition fault = Fault(Reason::kRecoveryAction);
    fault.recovery_action = 4;
    return fault;
  }
  Condition Suspicion() const {
    Condition fault = Fault(Reason::kGpuHangs, Remedy::kNone);
    fault.failing_since = clock.Wall();
    return fault;
  }

  std::shared_ptr<inventory::MachineState> machine =
      std::make_shared<inventory::MachineState>(TestGpus(2));
  Ledger ledger;
  config::Settings settings;
  ManualClock clock;
  Conditions conditions{clock, /*logs=*/false};
};

TEST(EvictionsTest, WhatThePodsWereGivenDecidesWhetherAGpuIsShared) {
  using enum ClaimedDevice::Kind;
  const auto pod = [](ClaimedDevice::Kind kind, unsigned gib = 0, const char* gpu = "GPU-0") {
    return Holder{.device = {.gpu = gpu}, .pod = "a", .kind = kind, .memory_mib = gib << 10U};
  };
  const auto by_memory = [](EvictionScene& s) { s.settings.dra.memory_shares = true; };
  const auto unknown = [](EvictionScene& s) {
    s.ledger.gpus[0].occupancy = report::Occupancy::kUnknown;
  };
  const struct {
    const char* what;
    bool shared;
    int ids;
    std::vector<Holder> holders = {};
    void (*change)(EvictionScene&) = [](EvictionScene&) {};
  } rows[] = {
      {"a free GPU", false, 1},
      {"free replicas, which claims may have been allocated", true, 4},
      {"free shares of memory", true, 1, {}, by_memory},
      {"not advertised yet", true, 0},
      {"another GPU has replicas", false, 1, {}, [](EvictionScene& s) { s.Advertise(4, "GPU-1"); }},
      {"another GPU is shared by pods", false, 1, {pod(kReplica, 0, "GPU-1")}},
      {"a whole GPU", false, 1, {pod(kWhole)}},
      {"a whole GPU from before sharing was enabled", false, 4, {pod(kWhole)}},
      {"a replica from before sharing was disabled", true, 1, {pod(kReplica)}},
      {"a part of the memory", true, 1, {pod(kMemory, 10)}, by_memory},
      {"all of the memory", false, 1, {pod(kMemory, 40)}, by_memory},
      {"a claim of unknown kind on a whole GPU", false, 1, {pod(kUnknown)}},
      {"a claim of unknown kind beside replicas", true, 4, {pod(kUnknown)}},
      {"unknown pods may have replicas", true, 4, {pod(kWhole)}, unknown},
      {"unknown pods of a whole GPU", false, 1, {pod(kWhole)}, unknown},
      {"MIG mode",
       true,
       1,
       {pod(kWhole)},
       [](EvictionScene& s) { s.machine->gpus[0] = TestMigGpu(0, {"7g.40gb"}); }},
      {"an unreadable MIG mode",
       true,
       1,
       {pod(kWhole)},
       [](EvictionScene& s) { s.machine->gpus[0].mig_failure.emplace(); }},
      {"the driver has not shown it", true, 1, {}, [](EvictionScene& s) { *s.machine = {}; }},
  };
  for (const auto& row : rows) {
    EvictionScene scene;
    scene.Advertise(row.ids);
    scene.ledger.holders = row.holders;
    row.change(scene);
    EXPECT_EQ(MayBeShared("GPU-0", scene.ledger, scene.settings), row.shared) << row.what;
  }
}

TEST(EvictionsTest, ClaimsAreEvictedOnlyWithDraEvictAndNotBeforeTheirDeadline) {
  EvictionScene scene;
  scene.settings.health.eviction_delay = 30min;
  const struct {
    Condition fault;
    int ids;
    std::optional<Duration> after;  // not set: never
  } rows[] = {
      {scene.Fault(Reason::Xid(79), Remedy::kReboot), 1, 0s},
      {scene.Fault(Reason::Xid(94)), 1, 0s},
      {scene.Fault(Reason::Xid(94)), 4, 30min},
      {scene.Fault(Reason::Xid(48)), 4, 5s},
      {scene.Drain(), 1, 30min},
      {scene.Suspicion(), 1, 30min},
      {scene.Fault(Reason::kTooHot, Remedy::kWait), 1, std::nullopt},
  };
  for (const auto& row : rows) {
    SCOPED_TRACE(row.fault.reason.name() + " with IDs: " + std::to_string(row.ids));
    scene.Advertise(row.ids);
    scene.conditions.Report(ConditionSource::kGpu, {row.fault});
    const WallTime deadline = scene.clock.Wall() + row.after.value_or(24h);
    const auto at = [&](WallTime now) {
      return FindDraEvictions(scene.ledger, scene.conditions, scene.settings, now);
    };
    scene.settings.dra.evict = true;
    EXPECT_EQ(at(deadline).due.size(), row.after ? 1U : 0U);
    EXPECT_EQ(at(deadline).next, std::nullopt);
    if (row.after > 0s) {
      EXPECT_TRUE(at(deadline - 1s).due.empty());
      EXPECT_EQ(at(deadline - 1s).next, deadline);
    }
    scene.settings.dra.evict = false;
    EXPECT_TRUE(at(deadline).due.empty());
    EXPECT_EQ(at(deadline - 1s).next, std::nullopt);
  }
}

TEST(EvictionsTest, TheEarliestDeadlineOfTheNodeComesNext) {
  EvictionScene scene;
  std::vector<Condition> faults(3, scene.Suspicion());
  faults[0].failing_since = faults[2].failing_since = scene.clock.Wall() + 1min;
  scene.conditions.Report(ConditionSource::kGpu, faults);
  EXPECT_EQ(
      FindDraEvictions(scene.ledger, scene.conditions, scene.settings, scene.clock.Wall()).next,
      scene.clock.Wall() + 1h);
}

TEST(EvictionsTest, TheReportHasADeadlineOnlyIfPodsCanBeEvictedAtIt) {
  EvictionScene scene;
  scene.Advertise(4);
  const struct {
    const char* what;
    Condition fault;
    bool uses_dra, dra_evict, has_deadline;
    ConditionSource source = ConditionSource::kGpu;
  } rows[] = {
      {"a drain", scene.Drain(), false, false, true},
      {"not from the health checks", scene.Drain(), true, true, false, ConditionSource::kDriver},
      {"an immediate eviction", scene.Fault(Reason::Xid(95)), true, true, false},
      {"the short wait for a recovery action", scene.Fault(Reason::Xid(48)), true, true, false},
      {"a suspicion with dra.evict", scene.Suspicion(), true, true, true},
      {"a suspicion without dra.evict", scene.Suspicion(), true, false, false},
      {"a suspicion with the device plugin API", scene.Suspicion(), false, true, false},
  };
  for (const auto& row : rows) {
    scene.settings.dra.evict = row.dra_evict;
    scene.conditions.Report(ConditionSource::kGpu, {row.fault});
    report::NodeReport node;
    node.uses_dra = row.uses_dra;
    node.conditions.push_back({row.fault, row.source});
    DescribeDeadlines(scene.ledger, scene.conditions, scene.settings, node);
    EXPECT_EQ(node.conditions[0].evict_at,
              row.has_deadline ? std::optional(scene.clock.Wall() + 1h) : std::nullopt)
        << row.what;
  }
}

}  // namespace
}  // namespace ndp::ledger
