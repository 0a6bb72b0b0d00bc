#include "maintenance/resets.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "testing/manual_clock.h"
#include "testing/result_matchers.h"
#include "testing/test_machine.h"

namespace ndp::maintenance {
namespace {

using namespace std::chrono_literals;
using testing::HasSubstr;

// Two free and healthy GPUs. The record and, unless stated, each condition are those of GPU 0.
struct ResetScene {
  ResetScene() {
    ledger.machine = machine;
    for (inventory::Gpu& each : machine->gpus) {
      each.compute_capability = {kAmpereCapability, 0};
      ledger.gpus.push_back({.uuid = each.uuid, .occupancy = report::Occupancy::kFree});
    }
    settings.health.recovery.auto_reset = true;
  }

  inventory::Gpu& gpu() const { return machine->gpus[0]; }

  void Add(Condition condition, ConditionSource source = ConditionSource::kGpu) {
    std::vector<Condition> all = conditions.Of(source);
    all.push_back(std::move(condition));
    conditions.Report(source, std::move(all));
  }
  void Break(const Reason& reason, Remedy remedy = Remedy::kReset, const char* uuid = "GPU-0") {
    Add({.target = {.gpu = uuid}, .reason = reason, .blocks = true, .remedy = remedy});
  }
  void Warn(const Reason& reason) {
    Add({.target = {.gpu = "GPU-0"}, .reason = reason, .remedy = Remedy::kReset});
  }
  void Fence(const char* uuid) {
    Add({.target = {.gpu = uuid},
         .reason = Reason::kFenced,
         .blocks = true,
         .cause = Cause::kOperator},
        ConditionSource::kFence);
  }
  void EndLastReset(ResetState state, Duration ago) {
    record.state = state;
    record.ended = clock.Now() - ago;
  }
  void LinkVoltas(inventory::Links::Pair pair) const {
    gpu().compute_capability = {7, 0};
    machine->links =
        std::make_shared<inventory::Links>(inventory::Links{.pairs = {{{"GPU-0", "GPU-1"}, pair}}});
  }

  Facts Now() const {
    return {.now = clock.Now(),
            .wall = clock.Wall(),
            .settings = settings,
            .ledger = ledger,
            .names = names,
            .conditions = conditions,
            .choice = choice,
            .resets = file_error ? Result<ResetRecords>(*file_error)
                                 : Result<ResetRecords>(ResetRecords{{"GPU-0", record}}),
            .round = round,
            .driver = driver,
            .others_run = [] { return false; },
            .checked = [this](const std::string&) { return checked; }};
  }

  // One step: what becomes of GPU 0.
  std::string After(Duration time) {
    clock.Advance(time);
    Actions of_layouts;
    layouts.Step(Now(), Rounds(1), monitors, of_layouts);
    actions = {};
    jobs = resets.Step(Now(), layouts, monitors, actions);
    if (!jobs.empty() && jobs[0].gpu == "GPU-0") return jobs[0].what;
    if (!actions.store_results.empty()) return Stored();
    if (!actions.restore_persistence.empty()) return "restore persistence mode";
    std::string messages;
    for (const Condition& each : actions.conditions)
      messages += (each.blocks ? "Unhealthy: " : "") + each.message;
    return messages.empty() ? "nothing happens" : messages;
  }
  std::string Stored() const {
    const auto& [reset, result] = actions.store_results.at(0);
    if (reset.repeats) return "repeat";
    return result.ok() ? "done" : "failed: " + result.error().message();
  }
  // The job of the last step returns, and its result is stored.
  std::string Finish(const Status& result) {
    actions = {};
    resets.OnDone(Now(), std::get<Reset>(jobs.at(0).work), result, actions);
    resets.OnStored("GPU-0", {}, clock.Now());
    return Stored();
  }

  std::shared_ptr<inventory::MachineState> machine =
      std::make_shared<inventory::MachineState>(TestGpus(2));
  ManualClock clock;
  config::Settings settings;
  ledger::Ledger ledger;
  ledger::PodNames names;
  Conditions conditions{clock, /*logs=*/false};
  MigChoice choice;
  ResetRecord record;
  std::optional<Error> file_error;
  std::optional<Round> round;
  DriverFacts driver{.open = true};
  bool checked = true;
  MigLayouts layouts{MigRecord()};
  Monitors monitors;
  Resets resets{1};
  Actions actions;
  std::vector<Job> jobs;
};

struct ResetRow {
  const char* what;
  void (*change)(ResetScene&);
  const char* outcome;  // a part of it
};

constexpr char kAutomatic[] = "the automatic reset";
constexpr char kNothingHappens[] = "nothing happens";

TEST(ResetsTest, WhatRefusesTheCommandAlsoPreventsAnAutomaticReset) {
  const ResetRow rows[] = {
      {"Tegra", [](auto& s) { s.machine->platform = inventory::Platform::kTegra; }, "Tegra"},
      {"WSL", [](auto& s) { s.machine->platform = inventory::Platform::kWsl; }, "WSL"},
      {"excluded", [](auto& s) { s.gpu().excluded = "yes"; }, "excludes it"},
      {"released", [](auto& s) { s.driver.released = true; }, "ndp resume"},
      {"unknown holders", [](auto& s) { s.ledger.gpus[0].occupancy = report::Occupancy::kUnknown; },
       "which pods hold it"},
      {"not in the ledger", [](auto& s) { s.ledger.gpus.clear(); }, "which pods hold it"},
      {"linked before Ampere", [](auto& s) { s.LinkVoltas({.nvlinks = 1}); }, "NVLinks to GPU 1"},
      {"its links are down", [](auto& s) { s.LinkVoltas({.had_nvlinks = true}); }, "NVLinks to"},
      {"unread links", [](auto& s) { s.gpu().compute_capability = {7, 0}; }, "not been read"},
      {"unknown model", [](auto& s) { s.gpu().compute_capability.reset(); }, "not been read"},
  };
  for (const ResetRow& row : rows) {
    ResetScene scene;
    scene.Break(Reason::Xid(48));
    row.change(scene);
    EXPECT_THAT(CheckRequest(scene.Now(), scene.gpu()), testing::Not(IsOk())) << row.what;
    EXPECT_THAT(ObstaclesToReset(scene.Now(), Rounds(1), scene.gpu()),
                testing::Contains(HasSubstr(row.outcome)))
        << row.what;
    EXPECT_THAT(scene.After(0s), HasSubstr(row.outcome)) << row.what;
  }
}

TEST(ResetsTest, AGpuThatNeedsAResetGetsOneAutomaticallyOnlyIfThatIsSafe) {
  const ResetRow rows[] = {
      {"the usual case", [](auto&) {}, kAutomatic},
      {"autoReset is off", [](auto& s) { s.settings.health.recovery.auto_reset = false; },
       kNothingHappens},
      {"recovery is off", [](auto& s) { s.settings.health.recovery.enabled = false; },
       "health.recovery.enabled"},
      {"fenced", [](auto& s) { s.Fence("GPU-0"); }, "it is fenced"},
      {"the node is fenced", [](auto& s) { s.Fence(""); }, "it is fenced"},
      {"another GPU is fenced", [](auto& s) { s.Fence("GPU-1"); }, kAutomatic},
      {"one reset today", [](auto& s) { s.record.automatic = {s.clock.Wall()}; }, kAutomatic},
      {"two resets today",
       [](auto& s) { s.record.automatic = {s.clock.Wall() - 24h + 1s, s.clock.Wall()}; }, "twice"},
      {"one of them was yesterday",
       [](auto& s) { s.record.automatic = {s.clock.Wall() - 24h, s.clock.Wall()}; }, kAutomatic},
      {"just reset", [](auto& s) { s.EndLastReset(ResetState::kDone, 59s); }, kNothingHappens},
      {"the hold-off is over", [](auto& s) { s.EndLastReset(ResetState::kDone, 60s); }, kAutomatic},
      {"the health checks have not heard of the last reset",
       [](auto& s) { s.record.reset_at = s.clock.Now(); }, kNothingHappens},
      {"no GPU answers", [](auto& s) { s.driver.silent = true; }, "no GPU answers"},
      {"a call has timed out", [](auto& s) { s.driver.awaits_answer = true; }, kNothingHappens},
      {"a reset has failed", [](auto& s) { s.EndLastReset(ResetState::kFailed, 1min); },
       kAutomatic},
      {"it also needs a reboot", [](auto& s) { s.Break(Reason::Xid(79), Remedy::kReboot); },
       kNothingHappens},
      {"another GPU needs a reboot",
       [](auto& s) { s.Break(Reason::Xid(79), Remedy::kReboot, "GPU-1"); }, kAutomatic},
      {"it also has a milder fault", [](auto& s) { s.Break(Reason::Xid(61), Remedy::kWait); },
       kAutomatic},
      {"unlinked before Ampere", [](auto& s) { s.LinkVoltas({}); }, kAutomatic},
      {"the only GPU, before Ampere",
       [](auto& s) {
         s.machine->gpus.pop_back();
         s.gpu().compute_capability = {7, 0};
       },
       kAutomatic},
      {"MIG devices that were created by hand",
       [](auto& s) { s.gpu().mig_mode = {.current = true, .pending = true}; },
       "would destroy its MIG devices"},
      {"MIG devices of a layout",
       [](auto& s) {
         s.gpu().mig_mode = {.current = true, .pending = true};
         s.choice = {.name = "mine", .layout = config::MigLayout{.entries = {{.enabled = true}}}};
       },
       kAutomatic},
      {"a damaged resets.json", [](auto& s) { s.file_error = Error(Code::kInternal, "damaged"); },
       "no GPU can be reset: damaged"},
  };
  for (const ResetRow& row : rows) {
    ResetScene scene;
    scene.Break(Reason::Xid(48));
    row.change(scene);
    EXPECT_THAT(scene.After(0s), HasSubstr(row.outcome)) << row.what;
  }
}

TEST(ResetsTest, OtherProblemsCauseNoAutomaticReset) {
  const std::pair<const char*, void (*)(ResetScene&)> rows[] = {
      {"none", [](auto&) {}},
      {"a fault that clears by itself", [](auto& s) { s.Break(Reason::Xid(61), Remedy::kWait); }},
      {"a warning", [](auto& s) { s.Warn(Reason::kUncorrectableEcc); }},
      {"repeated faults", [](auto& s) { s.Break(Reason::kRepeatedFaults); }},
      {"another GPU's fault", [](auto& s) { s.Break(Reason::Xid(48), Remedy::kReset, "GPU-1"); }},
      {"not from the health checks",
       [](auto& s) {
         s.Add({.target = {.gpu = "GPU-0"}, .blocks = true, .remedy = Remedy::kReset},
               ConditionSource::kDevices);
       }},
  };
  for (const auto& [what, change] : rows) {
    ResetScene scene;
    change(scene);
    EXPECT_EQ(scene.After(0s), kNothingHappens) << what;
    EXPECT_EQ(scene.After(1h), kNothingHappens) << what;
  }
}

TEST(ResetsTest, AfterAGspTimeoutOnlyOneResetIsTried) {
  const struct {
    ResetState last;
    Duration before_xid;
    const char* outcome;
  } rows[] = {
      {ResetState::kDone, 1min, kAutomatic},
      {ResetState::kFailed, 59min, "each try may stall all GPUs"},
      {ResetState::kFailed, 60min, kAutomatic},
  };
  for (const auto& row : rows) {
    ResetScene scene;
    scene.EndLastReset(row.last, row.before_xid);
    scene.Break(Reason::Xid(119));
    EXPECT_THAT(scene.After(24h), HasSubstr(row.outcome));
    for (const Job& job : scene.jobs) EXPECT_TRUE(std::get<Reset>(job.work).once);
  }
}

TEST(ResetsTest, AWorkingGpuWithAPendingRemapIsResetOnlyAfterItHasBeenIdle) {
  const std::pair<const char*, void (*)(ResetScene&)> uses[] = {
      {"a pod", [](auto& s) { s.ledger.holders = {{{.gpu = "GPU-0"}, "job"}}; }},
      {"unknown pods", [](auto& s) { s.ledger.gpus[0].occupancy = report::Occupancy::kUnknown; }},
  };
  for (const auto& [what, use] : uses) {
    SCOPED_TRACE(what);
    ResetScene scene;
    scene.Warn(Reason::kRowRemapPending);
    EXPECT_EQ(scene.After(0s), kNothingHappens);
    const ledger::Ledger idle = scene.ledger;
    use(scene);
    EXPECT_EQ(scene.After(1h), kNothingHappens);
    scene.ledger = idle;
    EXPECT_EQ(scene.After(0s), kNothingHappens);
    EXPECT_EQ(scene.After(59s), kNothingHappens);
    EXPECT_EQ(scene.actions.wake_at, scene.clock.Now() + 1s);
    ASSERT_EQ(scene.After(1s), kAutomatic);
    EXPECT_TRUE(std::get<Reset>(scene.jobs[0].work).can_wait);
  }
}

TEST(ResetsTest, ARequestedResetEndsOnlyIfItHasBecomePointless) {
  const ResetRow rows[] = {
      {"the usual case", [](auto&) {}, "the reset"},
      {"fenced", [](auto& s) { s.Fence("GPU-0"); }, "the reset"},
      {"excluded", [](auto& s) { s.gpu().excluded = "yes"; }, "failed: the configuration excludes"},
      {"it needs a reboot", [](auto& s) { s.Break(Reason::Xid(79), Remedy::kReboot); },
       "failed: a reset does not help"},
      {"it needs a bus reset", [](auto& s) { s.Break(Reason::kRecoveryAction, Remedy::kBusReset); },
       "failed: a reset does not help"},
      {"no scan yet", [](auto& s) { *s.machine = {}; },
       "Unhealthy: the reset waits until the driver"},
      {"the driver is unavailable",
       [](auto& s) {
         s.machine->gpus.clear();
         s.driver = {.failed = true};
       },
       "Unhealthy: the reset waits until the driver"},
      {"the GPU is gone", [](auto& s) { s.machine->gpus.clear(); }, kNothingHappens},
  };
  for (const ResetRow& row : rows) {
    ResetScene scene;
    scene.settings.health.recovery.auto_reset = false;
    scene.record = {.id = "a", .state = ResetState::kWaiting};
    row.change(scene);
    EXPECT_THAT(scene.After(0s), testing::StartsWith(row.outcome)) << row.what;
  }
}

TEST(ResetsTest, AResetNeedsTheWholeGpuAndIsVerifiedIfItMustChangeMig) {
  const struct {
    inventory::Gpu gpu;
    bool pending, leaves_trace;
  } rows[] = {{TestGpu(0), false, false},
              {TestGpu(0), true, true},
              {TestMigGpu(0, {"7g.40gb"}), true, true}};
  for (const auto& row : rows) {
    ResetScene scene;
    scene.gpu() = row.gpu;
    scene.gpu().mig_mode = {.current = row.gpu.mig_enabled(), .pending = row.pending};
    scene.record = {.id = "a", .state = ResetState::kWaiting};
    ASSERT_EQ(scene.After(0s), "the reset");
    const Job& job = scene.jobs[0];
    EXPECT_EQ(job.targets, std::vector<Target>{{.gpu = "GPU-0"}});
    EXPECT_TRUE(job.resets_gpu && job.needs_closed_driver);
    EXPECT_EQ(std::get<Reset>(job.work).leaves_trace, row.leaves_trace);
  }
}

TEST(ResetsTest, AWaitingResetKeepsItsGpuWhileTheFileCannotBeUsed) {
  ResetScene scene;
  scene.record = {.id = "a", .state = ResetState::kWaiting};
  ASSERT_EQ(scene.After(0s), "the reset");
  scene.file_error = Error(Code::kInternal, "damaged");
  EXPECT_THAT(scene.After(0s), HasSubstr("Unhealthy: the reset waits until resets.json"));
  scene.file_error.reset();
  scene.resets.OnStored("GPU-0", Error(Code::kInternal, "disk full"), scene.clock.Now());
  EXPECT_THAT(scene.After(9s), HasSubstr("no GPU can be reset: disk full"));
  EXPECT_EQ(scene.After(1s), "the reset");
}

TEST(ResetsTest, AResetIsNotRepeatedWhileItsResultIsBeingStored) {
  ResetScene scene;
  scene.record = {.id = "a", .state = ResetState::kWaiting};
  scene.resets.OnDone(scene.Now(), {.gpu = "GPU-0", .id = "a"}, {}, scene.actions);
  EXPECT_EQ(scene.After(0s), kNothingHappens);
}

TEST(ResetsTest, AResetHasSucceededOnlyIfTheGpuWorksAfterwards) {
  const auto driver_leaves = [](ResetScene& s) { s.driver = {.failed = true}; };
  const auto still_broken = [](ResetScene& s) { s.Break(Reason::Xid(48)); };
  const struct {
    const char* what;
    Status result;
    void (*change)(ResetScene&);
    const char* outcome;
  } rows[] = {
      {"healthy", {}, [](auto&) {}, "done"},
      {"still broken", {}, still_broken, "failed: the GPU does not work after it: "},
      {"it has yet to rejoin the fabric",
       {},
       [](auto& s) { s.Break(Reason::kNotInFabric); },
       "done"},
      {"no driver to check it",
       {},
       [](auto& s) { s.Add({.reason = Reason::kDriverUnavailable}, ConditionSource::kDriver); },
       "failed: the GPU does not work after it: "},
      {"an error", Error(Code::kInternal, "no"), [](auto&) {}, "failed: no"},
      {"an error that breaks it", Error(Code::kInternal, "no"), still_broken,
       "failed: no; the GPU does not work after it: "},
      {"a refusal", Error(Code::kUnavailable, "no"), still_broken, "failed: no"},
      {"the driver left before it", Error(Code::kNotFound, "no"), driver_leaves, "repeat"},
      {"the driver left during it", Error(Code::kInternal, "no"), driver_leaves, "failed: no"},
      {"nvidia-smi is missing", Error(Code::kNotFound, "no"), [](auto&) {}, "failed: no"},
  };
  for (const auto& row : rows) {
    ResetScene scene;
    scene.record = {.id = "a", .state = ResetState::kWaiting};
    ASSERT_EQ(scene.After(0s), "the reset");
    row.change(scene);
    EXPECT_EQ(scene.Finish(row.result), row.outcome) << row.what;
  }
}

TEST(ResetsTest, RefusedAutomaticResetsBackOffUpToAnHour) {
  ResetScene scene;
  scene.Break(Reason::Xid(48));
  ASSERT_EQ(scene.After(0s), kAutomatic);
  const auto expect_pause = [&scene](int seconds) {
    scene.Finish(Error(Code::kUnavailable, "in use"));
    EXPECT_EQ(scene.After(std::chrono::seconds(seconds - 1)), kNothingHappens) << seconds;
    EXPECT_EQ(scene.After(1s), kAutomatic) << seconds;
  };
  for (const int seconds : {10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600}) expect_pause(seconds);
  scene.Finish({});
  expect_pause(10);
}

TEST(ResetsTest, TheNextInstanceFinishesAnInterruptedResetAndNeverRepeatsIt) {
  const ResetRow rows[] = {
      {"it had worked", [](auto&) {}, "done"},
      {"the GPU is still broken", [](auto& s) { s.Break(Reason::Xid(48)); }, "failed: the GPU"},
      {"not checked yet", [](auto& s) { s.checked = false; }, "Unhealthy: the GPU was reset"},
      {"released", [](auto& s) { s.driver.released = true; }, "Unhealthy: the GPU was reset"},
      {"it had not worked", [](auto& s) { s.record.reset_at.reset(); }, "failed: the plugin was"},
      {"only an earlier one had worked", [](auto& s) { s.record.ended = s.clock.Now(); },
       "failed: the plugin was"},
      {"persistence mode is off", [](auto& s) { s.record.restore_persistence = true; }, "restore"},
      {"its round goes on, past the deadline",
       [](auto& s) { s.round = Round{.changes = {{.gpu = "GPU-0"}}}; }, kNothingHappens},
      {"another round needs the driver closed",
       [](auto& s) { s.round = Round{.deadline = s.clock.Now() + 1s}; }, "Unhealthy"},
      {"another round hangs", [](auto& s) { s.round = Round{.deadline = s.clock.Now()}; }, "done"},
  };
  for (const ResetRow& row : rows) {
    ResetScene scene;
    scene.record = {.id = "a", .state = ResetState::kRunning, .reset_at = scene.clock.Now()};
    EXPECT_EQ(scene.After(0s), "Unhealthy: the GPU was reset, and waits for its check");
    EXPECT_EQ(scene.actions.was_reset.size(), 1U);
    row.change(scene);
    EXPECT_THAT(scene.After(0s), testing::StartsWith(row.outcome)) << row.what;
    EXPECT_TRUE(scene.actions.was_reset.empty()) << "one reset clears faults only once";
  }
}

TEST(ResetsTest, PersistenceModeIsRestoredOneAttemptAtATimeUntilThatWorks) {
  ResetScene scene;
  scene.record = {.id = "a", .state = ResetState::kFailed, .restore_persistence = true};
  ASSERT_EQ(scene.After(0s), "restore persistence mode");
  const Reset reset = scene.actions.restore_persistence[0];
  EXPECT_EQ(scene.After(1h), kNothingHappens);
  EXPECT_TRUE(scene.resets.OnRestored(reset, Error(Code::kInternal, "no"), scene.clock.Now()));
  EXPECT_EQ(scene.After(9s), kNothingHappens);
  EXPECT_EQ(scene.After(1s), "restore persistence mode");
}

TEST(ResetsTest, AnInterruptedResetFailsIfPersistenceModeCannotBeRestored) {
  for (const bool lost_driver : {false, true}) {
    ResetScene scene;
    scene.record = {.id = "a",
                    .state = lost_driver ? ResetState::kNone : ResetState::kRunning,
                    .restore_persistence = true,
                    .interrupted = lost_driver,
                    .reset_at = scene.clock.Now()};
    ASSERT_EQ(scene.After(0s), "restore persistence mode");
    scene.resets.OnRestored(scene.actions.restore_persistence[0], Error(Code::kInternal, "no"),
                            scene.clock.Now());
    EXPECT_EQ(scene.After(0s), "failed: no") << lost_driver;
  }
}

TEST(ResetsTest, AnInterruptedResetStillNeedsItsCheckAfterPersistenceModeIsRestored) {
  ResetScene scene;
  scene.checked = false;
  scene.record = {.id = "a",
                  .state = ResetState::kRunning,
                  .restore_persistence = true,
                  .reset_at = scene.clock.Now()};
  ASSERT_EQ(scene.After(0s), "restore persistence mode");
  scene.resets.OnRestored(scene.actions.restore_persistence[0], {}, scene.clock.Now());
  scene.After(0s);
  EXPECT_TRUE(scene.actions.store_results.empty());
}

TEST(ResetsTest, AResetDoesNotBeginBesideAMonitorThatStays) {
  for (const bool requested : {false, true}) {
    ResetScene scene;
    scene.Break(Reason::Xid(48));
    if (requested) scene.record = {.id = "a", .state = ResetState::kWaiting};
    scene.ledger.monitors = {{{.gpu = "GPU-0"}, "monitor", "claim"}};
    scene.After(0s);
    EXPECT_THAT(scene.After(10s),
                HasSubstr(requested ? "failed: it has not begun" : "is not reset automatically"));
  }
}

TEST(ResetsTest, TheCommandSaysHealthyOnlyIfTheGpuIs) {
  using enum ResetState;
  const auto maintenance = [](ResetScene& s) {
    s.Add({.reason = Reason::kMaintenance, .blocks = true, .cause = Cause::kTransition});
  };
  const struct {
    ResetState stored;
    void (*change)(ResetScene&);
    ResetState shown;
    const char* message = "";
  } rows[] = {
      {kDone, [](auto&) {}, kDone, "the GPU is Healthy"},
      {kDone, [](auto& s) { s.Warn(Reason::kNoPermission); }, kDone, "the GPU is Healthy"},
      {kDone, [](auto& s) { s.Fence("GPU-1"); }, kDone, "the GPU is Healthy"},
      {kDone, [](auto& s) { s.Warn(Reason::kNvLinkDown); }, kDone, "advertised; still wrong"},
      {kDone, [](auto& s) { s.Fence("GPU-0"); }, kDone, "not advertised yet"},
      {kDone, [](auto& s) { s.Warn(Reason::kNotOffered); }, kDone, "not advertised yet"},
      {kDone, [](auto& s) { s.Break(Reason::kRepeatedFaults); }, kDone, "remains Unhealthy"},
      {kDone, maintenance, kRunning},
      {kRunning, [](auto& s) { s.Break(Reason::kMaintenance, Remedy::kReboot); }, kFailed},
      {kWaiting, [](auto&) {}, kWaiting},
      {kFailed, maintenance, kFailed, "has failed"},
      {kNone, maintenance, kNone, "cancelled"},
  };
  for (int number = 0; const auto& row : rows) {
    SCOPED_TRACE(number++);
    ResetScene scene;
    row.change(scene);
    const ResetProgress progress = ProgressOf("GPU-0", {.state = row.stored}, scene.conditions);
    EXPECT_EQ(progress.state, row.shown);
    EXPECT_THAT(progress.message, HasSubstr(row.message));
    EXPECT_EQ(progress.message.starts_with("the reset has succeeded; "), row.shown == kDone);
  }
}

TEST(ResetsTest, AFailureIsShownForAnHourOrWhileItMatters) {
  const ResetRow rows[] = {
      {"an hour ago", [](auto&) {}, kNothingHappens},
      {"recent", [](auto& s) { *s.record.ended += 1s; }, "the last reset has failed: no"},
      {"still broken", [](auto& s) { s.Break(Reason::Xid(48)); }, "the last reset has failed: no"},
  };
  for (const ResetRow& row : rows) {
    ResetScene scene;
    scene.settings.health.recovery.auto_reset = false;
    scene.record.error = "no";
    scene.EndLastReset(ResetState::kFailed, 1h);
    row.change(scene);
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
  }
}

TEST(ResetsTest, AfterAFailureAnotherResetIsAdvisedUnlessTheGpuMustBeReplaced) {
  const ResetRow rows[] = {
      {"no fault", [](auto&) {},
       "remove the cause; then run: ndp reset <GPU>; or drain and reboot the node"},
      {"it needs a reset", [](auto& s) { s.Break(Reason::Xid(48)); },
       "remove the cause; then reset the GPU again; or drain and reboot the node"},
      {"it must be replaced too",
       [](auto& s) {
         s.Break(Reason::Xid(48));
         s.Add(Condition{.target = {.gpu = "GPU-0"},
                         .reason = Reason::kMemoryUnrepairable,
                         .next_step = "replace it",
                         .blocks = true,
                         .remedy = Remedy::kReplace});
       },
       "replace it"},
  };
  for (const ResetRow& row : rows) {
    ResetScene scene;
    scene.settings.health.recovery.auto_reset = false;
    scene.record.error = "no";
    scene.EndLastReset(ResetState::kFailed, 1s);
    row.change(scene);
    EXPECT_THAT(scene.After(0s), HasSubstr("the last reset has failed")) << row.what;
    EXPECT_THAT(scene.actions.conditions,
                testing::Contains(testing::Field(&Condition::next_step, std::string(row.outcome))))
        << row.what;
  }
}

TEST(ResetsTest, OnlyAWholeGpuThatTheDriverCanReadCanBeNamed) {
  inventory::MachineState machine = TestMachine({TestGpu(0), TestMigGpu(1, {"7g.40gb"})});
  machine.unreadable = {{.index = 2}};
  machine.unlisted = {"0000:03:00.0"};
  const auto find = [&machine](const char* name) {
    const auto gpu = FindGpuToReset(machine, name);
    return gpu.ok() ? (*gpu)->uuid : gpu.error().message();
  };
  for (const char* name : {"1", "GPU-1", "0000:01:00.0"}) EXPECT_EQ(find(name), "GPU-1");
  EXPECT_THAT(find("MIG-1-0"), HasSubstr("only its whole GPU 1"));
  EXPECT_THAT(find("2"), HasSubstr("cannot read that GPU"));
  EXPECT_THAT(find("0000:03:00.0"), HasSubstr("cannot read that GPU"));
  EXPECT_THAT(find("4"), HasSubstr("no GPU '4'"));
  machine.indices_valid = false;
  EXPECT_THAT(find("1"), HasSubstr("may mean another one"));
}

}  // namespace
}  // namespace ndp::maintenance
