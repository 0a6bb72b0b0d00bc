#include "maintenance/mig_layouts.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <chrono>
#include <expected>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "base/text.h"
#include "testing/manual_clock.h"
#include "testing/test_mig_machine.h"

namespace ndp::maintenance {
namespace {

using namespace std::chrono_literals;

// Two free A100s. GPU 1 has the layout, and GPU 0 is not in MIG mode yet.
struct LayoutScene {
  LayoutScene() {
    ledger.machine = machine;
    for (const inventory::Gpu& each : machine->gpus)
      ledger.gpus.push_back({.uuid = each.uuid, .occupancy = report::Occupancy::kFree});
    settings.common.mig_strategy = config::MigStrategy::kMixed;
    Choose("all-7g.40gb");
  }

  inventory::Gpu& gpu(unsigned index = 0) const { return machine->gpus[index]; }
  void Choose(const std::string& layout) {
    choice = {.name = layout.starts_with('{') ? "mine" : layout, .layout = TestMigLayout(layout)};
    if (choice.layout->ok()) choice.text = config::MigConfigsText(choice.name, **choice.layout);
  }
  void Use(config::MigStrategy strategy) { settings.common.mig_strategy = strategy; }
  void Block(const Reason& reason, ConditionSource source = ConditionSource::kGpu,
             Target target = {.gpu = "GPU-0"}) {
    const Cause cause = reason == Reason::kFenced ? Cause::kOperator : Cause::kFault;
    conditions.Report(
        source, {{.target = std::move(target), .reason = reason, .blocks = true, .cause = cause}});
  }
  // As a driver that lists the profiles only in MIG mode.
  void HideProfiles() const {
    for (const unsigned index : {0U, 1U}) {
      gpu(index) = TestA100(index);
      gpu(index).mig_setup = nvml::MigSetup();
    }
  }

  Facts Now() const {
    return {.now = clock.Now(),
            .settings = settings,
            .ledger = ledger,
            .names = names,
            .conditions = conditions,
            .choice = choice,
            .resets = ResetRecords(),
            .driver = driver,
            .others_run = [this] { return others_run; }};
  }

  // One step: its jobs and its conditions.
  std::string After(Duration time) {
    clock.Advance(time);
    actions = {};
    jobs = layouts.Step(Now(), Rounds(1), monitors, actions);
    std::vector<std::string> parts;
    for (const Job& job : jobs) parts.push_back("change " + job.gpu);
    for (const Condition& each : actions.conditions) {
      parts.push_back(each.reason.name() + (each.blocks ? " blocks " + each.target.gpu : ""));
    }
    return Join(parts, ", ");
  }
  // The first job of the last step returns.
  void Finish(const Status& result) {
    layouts.OnDone(Now(), *std::get<1>(jobs.at(0).work), result);
  }
  std::string state() const { return layouts.status() ? layouts.status()->state : "none"; }

  std::shared_ptr<inventory::MachineState> machine =
      std::make_shared<inventory::MachineState>(TestMachine({TestA100(0), TestA100InOnePiece(1)}));
  ManualClock clock;
  config::Settings settings;
  ledger::Ledger ledger;
  ledger::PodNames names;
  Conditions conditions{clock, /*logs=*/false};
  MigChoice choice;
  DriverFacts driver{.open = true, .scanned = true};
  bool others_run = false;
  MigLayouts layouts{MigRecord()};
  Monitors monitors;
  Actions actions;
  std::vector<Job> jobs;
};

struct LayoutRow {
  const char* what;
  void (*change)(LayoutScene&);
  const char* outcome = "";
  const char* state = "pending";
};

constexpr char kFirstGpuChanges[] = "change GPU-0";
constexpr char kFirstGpuWaits[] = "MigChangePending blocks GPU-0";

TEST(MigLayoutsTest, AGpuIsChangedOnlyIfNothingSpeaksAgainstIt) {
  using enum ConditionSource;
  const LayoutRow rows[] = {
      {"the usual case", [](auto&) {}, kFirstGpuChanges},
      {"it has the layout", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }, "", "success"},
      {"no layout", [](auto& s) { s.choice = {}; }, "", "none"},
      {"NVIDIA's manager", [](auto& s) { s.choice.manager = "it runs"; }, "MigManagerRuns", "none"},
      {"NVIDIA's manager and no layout", [](auto& s) { s.choice = {.manager = "it runs"}; }, "",
       "none"},
      {"an unknown layout", [](auto& s) { s.Choose("nonsense"); }, "MigLayoutRefused", "failed"},
      {"it does not fit", [](auto& s) { s.Choose("all-7g.80gb"); }, "MigLayoutRefused", "failed"},
      {"fenced", [](auto& s) { s.Block(Reason::kFenced, kFence); }, kFirstGpuWaits},
      {"faulty", [](auto& s) { s.Block(Reason::Xid(48)); }, kFirstGpuWaits},
      {"a fault of the driver", [](auto& s) { s.Block(Reason::kDriverUnavailable, kDriver, {}); },
       kFirstGpuWaits},
      {"a warning",
       [](auto& s) { s.conditions.Report(kGpu, {{{.gpu = "GPU-0"}, Reason::kNvLinkDown}}); },
       kFirstGpuChanges},
      {"another GPU is faulty", [](auto& s) { s.Block(Reason::Xid(48), kGpu, {.gpu = "GPU-1"}); },
       kFirstGpuChanges},
      {"only one MIG device is faulty",
       [](auto& s) {
         s.gpu() = TestA100InHalves(0);
         s.Block(Reason::Xid(94), kGpu, {"", "GPU-0", 1});
       },
       kFirstGpuChanges},
      {"repeated faults", [](auto& s) { s.Block(Reason::kRepeatedFaults); }, kFirstGpuChanges},
      {"not from the health checks", [](auto& s) { s.Block(Reason::kNotOffered, kDevices); },
       kFirstGpuChanges},
      {"it has yet to join the fabric", [](auto& s) { s.Block(Reason::kNotInFabric); },
       kFirstGpuWaits},
      {"its instances keep it out of the fabric",
       [](auto& s) {
         s.gpu() = TestA100InHalves(0);
         s.Block(Reason::kNotInFabric);
       },
       kFirstGpuChanges},
      {"missing", [](auto& s) { s.gpu().present = false; }},
      {"its setup cannot be read",
       [](auto& s) { s.gpu().mig_setup = std::unexpected(nvml::Failure()); }, "MigChangeFailed",
       "failed"},
      {"the same with single",
       [](auto& s) {
         s.gpu().mig_setup = std::unexpected(nvml::Failure());
         s.Use(config::MigStrategy::kSingle);
       },
       "MigChangeFailed blocks GPU-0", "failed"},
      {"a monitor", [](auto& s) { s.ledger.monitors = {{{.gpu = "GPU-0"}, "monitor", "claim"}}; },
       "MigChangeBlocked"},
      {"containers cannot get a device",
       [](auto& s) {
         s.gpu() = TestA100InOnePiece(0);
         s.gpu().mig[0].trouble = "no minor";
       },
       "", "failed"},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    row.change(scene);
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
    EXPECT_EQ(scene.state(), row.state) << row.what;
  }
}

TEST(MigLayoutsTest, OnlyALayoutThatNoLabelCanReplaceStopsWaitingForTheLabels) {
  for (const bool from_label : {false, true}) {
    SCOPED_TRACE(from_label);
    LayoutScene scene;
    scene.settings.mig.from_label = from_label;
    scene.choice.lacks_labels = true;
    EXPECT_EQ(scene.After(0s), "MigChangePending");
    EXPECT_EQ(scene.After(14s), "MigChangePending");
    EXPECT_TRUE(scene.layouts.delays_first_list());
    EXPECT_TRUE(scene.actions.wake_at.has_value()) << "or the delay could outlast its limit";
    EXPECT_EQ(scene.After(1s), from_label ? "MigChangePending" : kFirstGpuChanges);
    scene.choice.lacks_labels = false;
    EXPECT_EQ(scene.After(0s), kFirstGpuChanges);
  }
}

TEST(MigLayoutsTest, AJobClosesTheDriverOnlyIfItDestroysOrResets) {
  const struct {
    const char* what;
    void (*change)(LayoutScene&);
    bool closes, resets;
  } rows[] = {
      {"a new mode on Ampere", [](auto&) {}, true, true},
      {"a new mode on Hopper", [](auto& s) { s.gpu().compute_capability = {9, 0}; }, false, false},
      {"other devices", [](auto& s) { s.gpu() = TestA100InHalves(0); }, true, false},
      {"first devices", [](auto& s) { s.gpu() = TestA100(0, GpuInstances()); }, false, false},
  };
  for (const auto& row : rows) {
    LayoutScene scene;
    scene.settings.health.watchdog = 1s;
    row.change(scene);
    ASSERT_EQ(scene.After(0s), kFirstGpuChanges) << row.what;
    EXPECT_EQ(scene.jobs[0].needs_closed_driver, row.closes) << row.what;
    EXPECT_EQ(scene.jobs[0].resets_gpu, row.resets) << row.what;
    EXPECT_EQ(scene.jobs[0].limit, 10s) << row.what;
  }
}

TEST(MigLayoutsTest, HeldAndFreeDevicesHaveSeparateJobs) {
  LayoutScene scene;
  scene.gpu() = TestA100InHalves(0);
  scene.ledger.holders = {{{"", "GPU-0", 2, 0}, "job"}};
  ASSERT_EQ(scene.After(0s), "change GPU-0, change GPU-0");
  EXPECT_EQ(scene.jobs[0].targets, (std::vector<Target>{{"", "GPU-0", 2}}));
  EXPECT_EQ(scene.jobs[1].targets, (std::vector<Target>{{"", "GPU-0", 1}}));
  scene.ledger.holders.push_back({{"", "GPU-0", 1, 0}, "job"});
  ASSERT_EQ(scene.After(0s), kFirstGpuChanges);
  EXPECT_EQ(scene.jobs[0].targets.size(), 2U);
}

TEST(MigLayoutsTest, AChangeHasWorkedOnlyIfTheDriverShowsIt) {
  const LayoutRow rows[] = {
      {"it is shown", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }, "", "success"},
      {"nothing has changed", [](auto&) {}, "MigChangeFailed", "failed"},
      {"the device is missing", [](auto& s) { s.gpu() = TestA100(0, GpuInstances()); },
       "MigChangeFailed", "failed"},
      {"the mode is only pending", [](auto& s) { s.gpu().mig_mode->pending = true; },
       "MigModePending blocks GPU-0", "failed"},
      {"the GPU has failed since", [](auto& s) { s.gpu().present = false; }},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    ASSERT_EQ(scene.After(0s), kFirstGpuChanges);
    row.change(scene);
    scene.Finish({});
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
    EXPECT_EQ(scene.state(), row.state) << row.what;
  }
}

TEST(MigLayoutsTest, AFailedChangeBacksOffUpToTenMinutes) {
  LayoutScene scene;
  ASSERT_EQ(scene.After(0s), kFirstGpuChanges);
  for (const int seconds : {30, 60, 120, 240, 480, 600}) {
    scene.Finish(Error(Code::kInternal, "no"));
    EXPECT_EQ(scene.After(std::chrono::seconds(seconds - 1)), "MigChangeFailed") << seconds;
    EXPECT_TRUE(scene.actions.wake_at.has_value());
    ASSERT_EQ(scene.After(1s), "change GPU-0, MigChangeFailed") << seconds;
  }
}

TEST(MigLayoutsTest, AFailureEndsWithItsCause) {
  const LayoutRow rows[] = {
      {"new settings", [](auto& s) { s.layouts.StartOver(); }, kFirstGpuChanges},
      {"the mode has changed", [](auto& s) { s.gpu() = TestA100(0, GpuInstances()); },
       kFirstGpuChanges},
      {"it has the layout", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }, "", "success"},
      {"it is excluded", [](auto& s) { s.gpu().excluded = "yes"; }, "", "success"},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    ASSERT_EQ(scene.After(0s), kFirstGpuChanges);
    scene.Finish(Error(Code::kInternal, "no"));
    row.change(scene);
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
    EXPECT_EQ(scene.state(), row.state) << row.what;
  }
}

TEST(MigLayoutsTest, AfterAFailureAGpuIsAdvertisedIfPodsCanUseIt) {
  const LayoutRow rows[] = {
      {"mixed", [](auto&) {}, "MigChangeFailed"},
      {"a monitor delays the mode, so no reboot is due",
       [](auto& s) { s.gpu().mig_mode->pending = true; }, "MigModePending"},
      {"single, and another GPU has the layout",
       [](auto& s) { s.Use(config::MigStrategy::kSingle); }, "MigChangeFailed blocks GPU-0"},
      {"single, and no GPU has it",
       [](auto& s) {
         s.Use(config::MigStrategy::kSingle);
         s.gpu(1) = TestA100(1);
       },
       "change GPU-1, MigChangeFailed"},
      {"single, and only an excluded GPU has it",
       [](auto& s) {
         s.Use(config::MigStrategy::kSingle);
         s.gpu(1).excluded = "yes";
       },
       "MigChangeFailed"},
      {"single, and only a missing GPU has it",
       [](auto& s) {
         s.Use(config::MigStrategy::kSingle);
         s.gpu(1).present = false;
       },
       "MigChangeFailed"},
      {"none, and MIG mode is still on",
       [](auto& s) {
         s.Use(config::MigStrategy::kNone);
         s.Choose("{devices: [0], mig-enabled: false}");
         s.gpu() = TestA100InOnePiece(0);
       },
       "MigChangeFailed blocks GPU-0"},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    row.change(scene);
    scene.After(0s);
    scene.Finish(Error(Code::kUnavailable, "in use"));
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
  }
}

TEST(MigLayoutsTest, OneFreeAndHealthyGpuEntersMigModeToListTheProfiles) {
  const char* second_goes_first = "change GPU-1, MigChangePending blocks GPU-0";
  const LayoutRow rows[] = {
      {"the usual case", [](auto&) {}, "change GPU-0, MigChangePending blocks GPU-1"},
      {"held", [](auto& s) { s.ledger.holders = {{{.gpu = "GPU-0"}, "job"}}; }, second_goes_first},
      {"faulty", [](auto& s) { s.Block(Reason::Xid(48)); }, second_goes_first},
      {"pending", [](auto& s) { s.gpu().mig_mode->pending = true; }, second_goes_first},
      {"its change has failed",
       [](auto& s) {
         s.After(0s);
         s.Finish(Error(Code::kInternal, "no"));
       },
       "change GPU-1, MigChangeFailed"},
      {"another GPU has listed them", [](auto& s) { s.gpu() = TestA100InOnePiece(0); },
       "change GPU-1"},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    scene.HideProfiles();
    row.change(scene);
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
  }
}

TEST(MigLayoutsTest, IfTheLayoutDoesNotFitThatGpuLeavesMigModeUnlessItHasDevices) {
  for (const bool has_devices : {false, true}) {
    SCOPED_TRACE(has_devices);
    LayoutScene scene;
    scene.HideProfiles();
    scene.Choose("all-7g.80gb");
    ASSERT_EQ(scene.After(0s), "change GPU-0, MigChangePending blocks GPU-1");
    scene.gpu() = has_devices ? TestA100InHalves(0) : TestA100(0, GpuInstances());
    EXPECT_EQ(scene.After(0s), has_devices ? "MigLayoutRefused" : "change GPU-0, MigLayoutRefused");
    for (const Job& job : scene.jobs) EXPECT_EQ(std::get<1>(job.work)->Text(), "turn MIG off");
    scene.HideProfiles();
    EXPECT_EQ(scene.After(1h), "MigLayoutRefused");
    scene.gpu() = TestA100(0, GpuInstances());
    EXPECT_EQ(scene.After(0s), "MigLayoutRefused") << "somebody else has turned the mode on";
  }
}

TEST(MigLayoutsTest, ALayoutIsStoredOnceItHasWorkedAndNothingMoreCanBeDoneNow) {
  const LayoutRow rows[] = {
      {"all GPUs have it", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }, "all-7g.40gb"},
      {"a GPU is about to get it", [](auto&) {}},
      {"a GPU is faulty", [](auto& s) { s.Block(Reason::Xid(48)); }, "all-7g.40gb"},
      {"a GPU is held", [](auto& s) { s.ledger.holders = {{{.gpu = "GPU-0"}, "job"}}; },
       "all-7g.40gb"},
      {"no GPU has it",
       [](auto& s) {
         s.Block(Reason::Xid(48));
         s.gpu(1).excluded = "yes";
       }},
      {"another plugin delays it", [](auto& s) { s.others_run = true; }},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    row.change(scene);
    scene.After(0s);
    EXPECT_EQ(scene.layouts.record().name, row.outcome) << row.what;
    EXPECT_EQ(scene.actions.save_record, !scene.others_run) << row.what;
    scene.After(0s);
    EXPECT_FALSE(scene.actions.save_record) << row.what;
  }
}

TEST(MigLayoutsTest, TheLastLayoutThatWorkedReplacesARefusedOneButNotARemovedOne) {
  const LayoutRow rows[] = {
      {"refused", [](auto&) {}, "change GPU-0, MigLayoutRefused"},
      {"the labels were late", [](auto& s) { s.choice = {.lacks_labels = true}; },
       "change GPU-0, MigLayoutRefused"},
      {"removed", [](auto& s) { s.choice = {}; }, "MigLayoutRefused"},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    scene.gpu() = TestA100InOnePiece(0);
    scene.After(0s);
    row.change(scene);
    scene.After(0s);
    EXPECT_TRUE(scene.layouts.Ready().ok()) << row.what;
    scene.gpu() = TestA100(0);
    scene.Choose("nonsense");
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
    EXPECT_FALSE(scene.layouts.Ready().ok()) << row.what;
    EXPECT_EQ(scene.layouts.Restores("GPU-0"), !scene.jobs.empty()) << row.what;
    EXPECT_NE(scene.layouts.record().name, "nonsense") << row.what;
    for (const Job& job : scene.jobs) {
      EXPECT_EQ(job.step_for_pods, "") << row.what;
      EXPECT_EQ(job.what, "the return to the last MIG layout that worked (all-7g.40gb)");
    }
  }
}

TEST(MigLayoutsTest, AGpuThatALayoutHasDividedIsNotAdvertisedWhole) {
  const char* withheld = "MigModeIgnored blocks GPU-0";
  const LayoutRow rows[] = {
      {"after a rollback", [](auto&) {}, withheld},
      {"mixed", [](auto& s) { s.Use(config::MigStrategy::kMixed); }},
      {"excluded", [](auto& s) { s.gpu().excluded = "yes"; }},
      {"MIG mode is off", [](auto& s) { s.gpu() = TestA100(0); }},
      {"a layout turns it off", [](auto& s) { s.Choose("{devices: [0], mig-enabled: false}"); },
       kFirstGpuChanges},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    scene.layouts = MigLayouts({.divided = {"GPU-0"}});
    scene.gpu() = TestA100InOnePiece(0);
    scene.choice = {};
    scene.Use(config::MigStrategy::kNone);
    row.change(scene);
    EXPECT_EQ(scene.After(0s), row.outcome) << row.what;
    EXPECT_EQ(scene.layouts.Ready().ok(), std::string(row.outcome) != withheld) << row.what;
  }
}

TEST(MigLayoutsTest, AGpuCountsAsDividedUntilItIsSeenWithoutMigMode) {
  const LayoutRow rows[] = {
      {"MIG mode is off", [](auto&) {}},
      {"it is on", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }, "divided"},
      {"it is pending", [](auto& s) { s.gpu().mig_mode->pending = true; }, "divided"},
      {"the GPU is missing", [](auto& s) { s.gpu().present = false; }, "divided"},
      {"the scan is incomplete", [](auto& s) { s.driver.scanned = false; }, "divided"},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    scene.After(0s);
    scene.choice = {};
    row.change(scene);
    scene.After(0s);
    EXPECT_STREQ(scene.layouts.record().divided.contains("GPU-0") ? "divided" : "", row.outcome)
        << row.what;
  }
}

TEST(MigLayoutsTest, ThePlacesOfDevicesOutlastAReboot) {
  LayoutScene scene;
  scene.Choose(TestMigEntry("3g.20gb: 1", "[0]"));
  scene.gpu() = TestA100(0, GpuInstances{{2, 9, {4, 4}, {3}}});
  scene.After(0s);
  EXPECT_TRUE(scene.actions.save_places);
  scene.After(0s);
  EXPECT_FALSE(scene.actions.save_places);
  scene.gpu() = TestA100(0);
  scene.After(0s);
  ASSERT_EQ(scene.After(0s), kFirstGpuChanges);
  EXPECT_EQ(std::get<1>(scene.jobs[0].work)->Text(), "turn MIG on; create 3g.20gb at 4");
}

TEST(MigLayoutsTest, TheFirstListWaitsOnlyForAChangeThatCanBeginNow) {
  const LayoutRow rows[] = {
      {"the usual case", [](auto&) {}, "waits"},
      {"for almost two minutes",
       [](auto& s) {
         s.After(0s);
         s.clock.Advance(119s);
       },
       "waits"},
      {"for two minutes",
       [](auto& s) {
         s.After(0s);
         s.clock.Advance(120s);
       }},
      {"nothing to do", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }},
      {"a pod", [](auto& s) { s.ledger.holders = {{{.gpu = "GPU-0"}, "job"}}; }},
      {"unknown pods", [](auto& s) { s.ledger.gpus[0].occupancy = report::Occupancy::kUnknown; }},
      {"a release", [](auto& s) { s.driver.released = true; }},
      {"a call hangs", [](auto& s) { s.driver.call_hangs = true; }},
      {"another plugin has run",
       [](auto& s) {
         s.others_run = true;
         s.After(0s);
         s.others_run = false;
       }},
      {"a retry",
       [](auto& s) {
         s.After(0s);
         s.Finish(Error(Code::kInternal, "no"));
         s.clock.Advance(30s);
       }},
  };
  for (const LayoutRow& row : rows) {
    LayoutScene scene;
    row.change(scene);
    scene.After(0s);
    EXPECT_STREQ(scene.layouts.delays_first_list() ? "waits" : "", row.outcome) << row.what;
  }
}

TEST(MigLayoutsTest, OnlyMissingNodesOfMigDevicesAreCreated) {
  const std::string missing = "/dev/nvidia-caps/nvidia-cap4";
  LayoutScene scene;
  scene.gpu() = TestA100InOnePiece(0);
  scene.gpu().mig[0].device_nodes = {"/dev/nvidia0", "/dev/nvidia-caps/nvidia-cap3", missing};
  scene.machine->device_nodes = {"/dev/nvidia-caps/nvidia-cap3"};
  scene.After(0s);
  EXPECT_THAT(scene.actions.create_nodes, testing::ElementsAre(missing));
  EXPECT_EQ(scene.state(), "pending");
  scene.layouts.OnNodeCreated(missing, false);
  scene.After(0s);
  EXPECT_EQ(scene.state(), "success") << "containers may not need the node";
  scene.Block(Reason::kNotOffered, ConditionSource::kDevices);
  scene.After(0s);
  EXPECT_EQ(scene.state(), "failed");
  scene.driver.open = false;
  scene.After(0s);
  EXPECT_THAT(scene.actions.create_nodes, testing::IsEmpty());
}

}  // namespace
}  // namespace ndp::maintenance
