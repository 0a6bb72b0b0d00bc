#include "maintenance/step.h"

#include <gtest/gtest.h>

#include <chrono>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "testing/manual_clock.h"
#include "testing/test_mig_machine.h"

namespace ndp::maintenance {
namespace {

// A free A100 on a node whose processes cannot be seen, so a monitor may have it open.
struct StepScene {
  explicit StepScene(bool pauses_monitors) {
    ledger.machine = std::make_shared<inventory::MachineState>(TestMachine({TestA100(0)}));
    ledger.gpus = {{.uuid = "GPU-0", .occupancy = report::Occupancy::kFree}};
    settings.common.mig_strategy = config::MigStrategy::kMixed;
    settings.health.recovery.auto_reset = true;
    settings.cluster.agent_dir = "/run/ndp";
    settings.cluster.pause_monitors = pauses_monitors;
  }

  Actions Next() {
    clock.Advance(std::chrono::seconds(1));
    return Step(state, {.now = clock.Now(),
                        .wall = clock.Wall(),
                        .settings = settings,
                        .ledger = ledger,
                        .names = names,
                        .conditions = conditions,
                        .choice = choice,
                        .resets = records,
                        .driver = {.open = true, .scanned = true, .closed = true},
                        .others_run = [] { return false; },
                        .checked = [](const std::string&) { return true; },
                        .withheld_from = [](const std::set<std::string>&,
                                            MonoTime blocked) { return std::optional(blocked); }});
  }

  // Runs a round whose job fails. Returns its last step.
  Actions FailRound(Code code) {
    for (int step = 0; step < 60; ++step) {
      Actions actions = Next();
      if (actions.unlock) return actions;
      if (actions.publish) state.rounds.OnPublished({});
      if (!actions.start) continue;
      started = actions.start->what;
      state.rounds.OnActed("GPU-0", Error(code, "no"));
    }
    ADD_FAILURE() << "no round has ended";
    return {};
  }

  ManualClock clock;
  config::Settings settings;
  ledger::Ledger ledger;
  ledger::PodNames names;
  Conditions conditions{clock, /*logs=*/false};
  MigChoice choice;
  ResetRecords records;
  State state{1, {}};
  std::string started;
};

TEST(MaintenanceStepTest, ARefusedResetIsRepeatedDuringAPauseUnlessEachTryMayStallAllGpus) {
  const struct {
    const char* what;
    unsigned xid;
    bool pauses;
    Code code;
    bool repeats;
  } rows[] = {
      {"a monitor may be ending", 48, true, Code::kUnavailable, true},
      {"after a GSP timeout", 119, true, Code::kUnavailable, false},
      {"no pause", 48, false, Code::kUnavailable, false},
      {"another error", 48, true, Code::kInternal, false},
  };
  for (const auto& row : rows) {
    StepScene scene(row.pauses);
    scene.conditions.Report(ConditionSource::kGpu, {{.target = {.gpu = "GPU-0"},
                                                     .reason = Reason::Xid(row.xid),
                                                     .blocks = true,
                                                     .remedy = Remedy::kReset}});
    const Actions last = scene.FailRound(row.code);
    ASSERT_EQ(last.store_results.size(), 1U) << row.what;
    EXPECT_EQ(last.store_results[0].first.repeats, row.repeats) << row.what;
  }
}

TEST(MaintenanceStepTest, ARefusedMigChangeHasNotFailedWhileAMonitorMayBeEnding) {
  for (const bool pauses : {false, true}) {
    StepScene scene(pauses);
    scene.choice = {.name = "all-enabled", .layout = TestMigLayout("all-enabled")};
    scene.FailRound(Code::kUnavailable);
    scene.Next();
    EXPECT_EQ(scene.state.layouts.status()->state, pauses ? "pending" : "failed");
  }
}

TEST(MaintenanceStepTest, AResetComesBeforeTheMigChangeThatItWouldUndo) {
  StepScene scene(/*pauses_monitors=*/false);
  scene.choice = {.name = "all-enabled", .layout = TestMigLayout("all-enabled")};
  scene.records["GPU-0"] = {.id = "a", .state = ResetState::kWaiting};
  scene.FailRound(Code::kInternal);
  EXPECT_EQ(scene.started, "the reset");
}

}  // namespace
}  // namespace ndp::maintenance
