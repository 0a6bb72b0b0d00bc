#include "maintenance/mig_plan.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <expected>
#include <set>
#include <string>
#include <vector>

#include "base/text.h"
#include "testing/test_mig_machine.h"

namespace ndp::maintenance {
namespace {

using testing::HasSubstr;

// Two free A100s without MIG mode, and a layout that gives each of them one device.
struct PlanScene {
  inventory::Gpu& gpu(unsigned index = 0) { return machine.gpus[index]; }
  void KeepOneGpu() { machine.gpus.pop_back(); }
  void FailSetup(int status) { gpu().mig_setup = std::unexpected(nvml::Failure{status, "call"}); }
  void Filter(const std::string& filter) {
    layout = TestMigEntry("7g.40gb: 1", "all, device-filter: " + filter);
  }

  Result<MigPlan> Plan() const {
    return PlanMig(TestMigLayout(layout).value(), strategy, machine, holders, memory, misfits);
  }
  // "0: turn MIG on | 1: done", or why the layout is refused.
  std::string Outcome() const {
    const Result<MigPlan> plan = Plan();
    if (!plan.ok()) return "refused: " + plan.error().message();
    std::vector<std::string> parts;
    for (const GpuPlan& each : plan->gpus)
      parts.push_back(std::to_string(each.gpu.index) + ": " + (each.done() ? "done" : each.Text()));
    for (const auto& [uuid, why] : plan->unreadable) parts.push_back(uuid + " is unreadable");
    for (const auto& [uuid, why] : plan->left_out) parts.push_back(uuid + " is left out");
    if (!plan->complete) parts.emplace_back("incomplete");
    if (plan->no_gpu_has_mig) parts.emplace_back("no GPU has MIG");
    return Join(parts, " | ");
  }

  inventory::MachineState machine = TestMachine({TestA100(0), TestA100(1)});
  std::string layout = TestMigEntry("7g.40gb: 1");
  config::MigStrategy strategy = config::MigStrategy::kMixed;
  std::vector<ledger::Holder> holders;
  MigMemory memory;
  Misfits misfits = Misfits::kRefuse;
};

struct PlanRow {
  const char* what;
  void (*change)(PlanScene&);
  std::string outcome;
};

TEST(MigPlanTest, ALayoutChangesOnlyTheGpusThatItNames) {
  const std::string first = "0: turn MIG on; create 7g.40gb at 0";
  const std::string second = "1: turn MIG on; create 7g.40gb at 0";
  const PlanRow rows[] = {
      {"all", [](auto&) {}, first + " | " + second},
      {"by index", [](auto& s) { s.layout = TestMigEntry("7g.40gb: 1", "[1]"); }, second},
      {"by the index that the GPU had first",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[2]");
         s.gpu(1).first_index = 2;
       },
       second},
      {"the last entry counts", [](auto& s) { s.layout += ", {devices: [1], mig-enabled: false}"; },
       first + " | 1: done"},
      {"another model",
       [](auto& s) {
         s.Filter("0x20B010DE");
         s.gpu().pci_id = 0x20B210DE;
       },
       second},
      {"another subsystem",
       [](auto& s) {
         s.Filter("'0x20B010DE:0x134F10DE'");
         s.gpu().pci_subsystem_id = 0x145010DE;
       },
       second},
      {"one of several filters", [](auto& s) { s.Filter("[0x20B210DE, 0x20B010DE]"); },
       first + " | " + second},
      {"excluded", [](auto& s) { s.gpu().excluded = "yes"; }, second},
      {"a GPU without MIG", [](auto& s) { s.gpu() = TestGpu(0); }, second},
      {"MIG is turned off for a GPU without MIG",
       [](auto& s) {
         s.gpu() = TestGpu(0);
         s.layout += ", {devices: [0], mig-enabled: false}";
       },
       second},
      {"a model without the profile of a default name",
       [](auto& s) {
         s.layout = "all-7g.40gb";
         s.gpu().mig_setup = nvml::MigSetup{A30Profiles()};
       },
       second},
      {"written for larger nodes too",
       [](auto& s) { s.layout = TestMigEntry("7g.40gb: 1", "[0, 1, 2]"); }, first + " | " + second},
      {"an index for another model",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[0]") +
                    ", {devices: [7], device-filter: 0x233010DE, mig-enabled: false}";
       },
       first},
      {"an unknown index, but the unnamed GPU has no MIG",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[0, 7]");
         s.gpu(1) = TestGpu(1);
       },
       first},
      {"no GPU has MIG", [](auto& s) { s.machine = TestGpus(2); }, "no GPU has MIG"},
      {"no GPU", [](auto& s) { s.machine.gpus.clear(); }, ""},
      {"no scan yet", [](auto& s) { s.machine = {}; }, "incomplete"},
  };
  for (const PlanRow& row : rows) {
    PlanScene scene;
    row.change(scene);
    EXPECT_EQ(scene.Outcome(), row.outcome) << row.what;
  }
}

TEST(MigPlanTest, ABrokenGpuDoesNotKeepTheLayoutFromTheOthers) {
  const PlanRow rows[] = {
      {"missing", [](auto& s) { s.gpu().present = false; }, "incomplete"},
      {"unreadable", [](auto& s) { s.machine.unreadable = {{.index = 0}}; }, "incomplete"},
      {"its setup was not read yet", [](auto& s) { s.gpu().mig_setup.reset(); }, "incomplete"},
      {"its setup cannot be read", [](auto& s) { s.FailSetup(nvml::kUnknown); },
       "GPU-0 is unreadable | incomplete"},
      {"its mode cannot be read",
       [](auto& s) {
         s.gpu() = TestGpu(0);
         s.gpu().mig_failure = nvml::Failure{nvml::kUnknown, "call"};
       },
       "GPU-0 is unreadable | incomplete"},
      {"it no longer fits the last layout that worked",
       [](auto& s) {
         s.FailSetup(nvml::kNoPermission);
         s.misfits = Misfits::kLeaveOut;
       },
       "GPU-0 is left out"},
      {"its index is named, and only the PCI bus has it",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[1, 2]");
         s.machine.unlisted = {"0000:02:00.0"};
       },
       "incomplete"},
      {"its index is named, and the driver has never read it",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[1, 2]");
         s.machine.unreadable = {{.index = 2}};
       },
       "incomplete"},
  };
  for (const auto strategy : {config::MigStrategy::kMixed, config::MigStrategy::kSingle}) {
    for (const PlanRow& row : rows) {
      PlanScene scene;
      const std::string for_all = scene.layout;
      row.change(scene);
      if (scene.layout == for_all) scene.strategy = strategy;
      EXPECT_EQ(scene.Outcome(), "1: turn MIG on; create 7g.40gb at 0 | " + row.outcome)
          << row.what;
    }
  }
}

TEST(MigPlanTest, ALayoutThatCannotWorkIsRefused) {
  const PlanRow rows[] = {
      {"an unknown profile", [](auto& s) { s.layout = TestMigEntry("7g.80gb: 1"); },
       "no profile 7g.80gb"},
      {"too much memory", [](auto& s) { s.layout = TestMigEntry("3g.20gb: 2, 1g.5gb: 1"); },
       "not enough"},
      {"an unknown index", [](auto& s) { s.layout = TestMigEntry("7g.40gb: 1", "[0, 7]"); },
       "no GPU 7"},
      {"an unknown index beside a known GPU that is broken",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[0, 7]");
         s.machine.unreadable = {{.index = 1}};
       },
       "no GPU 7"},
      {"only for another model", [](auto& s) { s.Filter("0x233010DE"); }, "none of this node's"},
      {"the index of a GPU without MIG",
       [](auto& s) {
         s.layout = TestMigEntry("7g.40gb: 1", "[0, 1]");
         s.gpu() = TestGpu(0);
       },
       "it has no MIG"},
      {"no permission", [](auto& s) { s.FailSetup(nvml::kNoPermission); }, "privileged"},
      {"an old driver", [](auto& s) { s.FailSetup(nvml::kFunctionNotFound); }, "cannot be read"},
      {"a missing device node", [](auto& s) { s.gpu().required_mig_nodes = {"/dev/cap"}; },
       "/dev/cap is missing"},
      {"a missing device node, before the profiles are known",
       [](auto& s) {
         s.gpu().required_mig_nodes = {"/dev/cap"};
         s.gpu().mig_setup = nvml::MigSetup();
       },
       "/dev/cap is missing"},
      {"a missing device node, while a pod delays the change",
       [](auto& s) {
         s.gpu() = TestA100InHalves(0);
         s.gpu().required_mig_nodes = {"/dev/cap"};
         s.holders = {{{"", "GPU-0", 1}, "job"}};
       },
       "/dev/cap is missing"},
      {"the strategy none", [](auto& s) { s.strategy = config::MigStrategy::kNone; },
       "advertises no MIG devices"},
      {"single with two profiles",
       [](auto& s) {
         s.strategy = config::MigStrategy::kSingle;
         s.layout += ", " + TestMigEntry("3g.20gb: 2", "[1]");
       },
       "3g.20gb, 7g.40gb"},
      {"single with a whole GPU",
       [](auto& s) {
         s.strategy = config::MigStrategy::kSingle;
         s.layout = TestMigEntry("7g.40gb: 1", "[1]");
       },
       "7g.40gb, whole GPUs"},
  };
  for (const PlanRow& row : rows) {
    PlanScene scene;
    row.change(scene);
    EXPECT_THAT(scene.Outcome(), testing::AllOf(HasSubstr("refused: "), HasSubstr(row.outcome)))
        << row.what;
  }
}

TEST(MigPlanTest, TheStrategyOnlyHasToFitWhatIsAdvertisedAfterTheChange) {
  const PlanRow rows[] = {
      {"other devices until then", [](auto& s) { s.gpu() = TestA100InHalves(0); }},
      {"an excluded GPU", [](auto& s) { s.gpu().excluded = "yes"; }},
      {"unknown profiles", [](auto& s) { s.gpu().mig_setup = nvml::MigSetup(); }},
      {"none, and MIG is turned off",
       [](auto& s) {
         s.gpu() = TestA100InHalves(0);
         s.layout = "all-disabled";
         s.strategy = config::MigStrategy::kNone;
       }},
  };
  for (const PlanRow& row : rows) {
    PlanScene scene;
    scene.strategy = config::MigStrategy::kSingle;
    row.change(scene);
    EXPECT_TRUE(scene.Plan().ok()) << row.what << ": " << scene.Outcome();
  }
}

TEST(MigPlanTest, AGpuGetsItsDevicesWithTheFewestChanges) {
  const PlanRow rows[] = {
      {"it has them", [](auto& s) { s.gpu() = TestA100InOnePiece(0); }, "done"},
      {"it has them, and needs no new device node",
       [](auto& s) {
         s.gpu() = TestA100InOnePiece(0);
         s.gpu().required_mig_nodes = {"/dev/cap"};
       },
       "done"},
      {"its device nodes exist",
       [](auto& s) {
         s.gpu().required_mig_nodes = {"/dev/cap"};
         s.machine.device_nodes = {"/dev/cap"};
       },
       "turn MIG on; create 7g.40gb at 0"},
      {"a pending mode is taken back",
       [](auto& s) {
         s.gpu() = TestA100InOnePiece(0);
         s.gpu().mig_mode->pending = false;
       },
       "keep 7g.40gb at 0; turn MIG on"},
      {"MIG is turned off",
       [](auto& s) {
         s.gpu() = TestA100InOnePiece(0);
         s.layout = "all-disabled";
       },
       "destroy 7g.40gb at 0; turn MIG off"},
      {"MIG is turned off beside a GPU instance without a device",
       [](auto& s) {
         s.gpu() = TestA100(0, GpuInstances{{0, 0, {0, 8}, {}}});
         s.layout = "all-disabled";
       },
       "destroy empty 7g.40gb at 0; turn MIG off"},
      {"the driver's profiles replace those that were remembered",
       [](auto& s) { s.memory.profiles[s.gpu().pci_id] = A30Profiles(); },
       "turn MIG on; create 7g.40gb at 0"},
      {"the driver's count of instances is corrected only for the A30",
       [](auto& s) {
         nvml::MigSetup setup{A100Profiles()};
         setup.profiles[0].max_instances = 2;
         s.gpu().mig_setup = setup;
         s.layout = "all-1g.5gb";
       },
       "turn MIG on; create 1g.5gb at 0, 1g.5gb at 1"},
      {"MIG stays off without privileges",
       [](auto& s) {
         s.FailSetup(nvml::kNoPermission);
         s.layout = "all-disabled";
       },
       "done"},
      {"a pod holds one of two devices",
       [](auto& s) {
         s.gpu() = TestA100InHalves(0);
         s.holders = {{{"", "GPU-0", 2, 0}, "job"}, {{"", "GPU-1", 1, 0}, "other"}};
       },
       "destroy 3g.20gb at 0; later destroy 3g.20gb at 4; later create 7g.40gb at 0"},
      {"a pod holds the only device",
       [](auto& s) {
         s.gpu() = TestA100InOnePiece(0);
         s.layout = TestMigEntry("");
         s.holders = {{{"", "GPU-0", 0, 0}, "job"}};
       },
       "later destroy 7g.40gb at 0"},
      {"compute instances that exactly fill a GPU instance",
       [](auto& s) { s.layout = TestMigEntry("1c.2g.10gb: 2"); },
       "turn MIG on; create 1c.2g.10gb and 1c.2g.10gb at 0"},
      {"one compute instance more", [](auto& s) { s.layout = TestMigEntry("1c.2g.10gb: 3"); },
       "turn MIG on; create 1c.2g.10gb and 1c.2g.10gb at 0, 1c.2g.10gb at 2"},
      {"compute instances of two profiles",
       [](auto& s) { s.layout = TestMigEntry("1c.3g.20gb: 1, 1c.2g.10gb: 1"); },
       "turn MIG on; create 1c.3g.20gb at 0, 1c.2g.10gb at 4"},
      {"small compute instances fill the gaps of large ones",
       [](auto& s) { s.layout = TestMigEntry("1c.3g.20gb: 2, 2c.3g.20gb: 2"); },
       "turn MIG on; create 1c.3g.20gb and 2c.3g.20gb at 0, 1c.3g.20gb and 2c.3g.20gb at 4"},
      {"another program has grouped them differently",
       [](auto& s) {
         s.layout = TestMigEntry("1c.2g.10gb: 2");
         s.gpu() = TestA100(0, GpuInstances{{1, 14, {0, 2}, {1}}, {2, 14, {2, 2}, {1}}});
       },
       "done"},
      {"an interrupted change has left an instance empty",
       [](auto& s) { s.gpu() = TestA100(0, GpuInstances{{0, 0, {0, 8}, {}}}); },
       "create 7g.40gb at 0"},
      {"a device returns to its place before the reboot",
       [](auto& s) {
         s.layout = TestMigEntry("3g.20gb: 1");
         s.memory.places["GPU-0"] = {{2, 9, {4, 4}, {3}}};
       },
       "turn MIG on; create 3g.20gb at 4"},
      {"balanced", [](auto& s) { s.layout = "all-balanced"; },
       "turn MIG on; create 3g.20gb at 4, 2g.10gb at 0, 1g.5gb at 2, 1g.5gb at 3"},
      {"as many as fit", [](auto& s) { s.layout = "all-3g.20gb"; },
       "turn MIG on; create 3g.20gb at 0, 3g.20gb at 4"},
      {"the driver lists profiles only in MIG mode",
       [](auto& s) { s.gpu().mig_setup = nvml::MigSetup(); },
       "turn MIG on; only then does this driver tell what fits"},
      {"but no device is wanted",
       [](auto& s) {
         s.gpu().mig_setup = nvml::MigSetup();
         s.layout = "all-enabled";
       },
       "turn MIG on"},
      {"but another GPU of the model has listed them",
       [](auto& s) {
         s.gpu().mig_setup = nvml::MigSetup();
         s.memory.profiles[s.gpu().pci_id] = A100Profiles();
       },
       "turn MIG on; create 7g.40gb at 0"},
  };
  for (const PlanRow& row : rows) {
    PlanScene scene;
    scene.KeepOneGpu();
    row.change(scene);
    EXPECT_EQ(scene.Outcome(), "0: " + row.outcome) << row.what;
  }
}

TEST(MigPlanTest, ANewModeNeedsTheWholeGpuAndOtherStepsOnlyWhatTheyDestroy) {
  PlanScene scene;
  scene.gpu(1) = TestA100InHalves(1);
  scene.holders = {{{"", "GPU-1", 2, 0}, "job"}};
  const MigPlan plan = scene.Plan().value();
  EXPECT_EQ(plan.gpus.at(0).StepTargets(), (std::vector<Target>{{"", "GPU-0"}}));
  EXPECT_EQ(plan.gpus.at(1).StepTargets(), (std::vector<Target>{{"", "GPU-1", 1}}));
  EXPECT_EQ(plan.gpus.at(1).LaterTargets(), (std::vector<Target>{{"", "GPU-1", 2}}));
}

// An automatic reset destroys the MIG devices of a GPU only if the layout names it.
TEST(MigPlanTest, AGpuThatCannotBeReadIsNamedOnlyIfThereIsNoDoubt) {
  const PlanRow rows[] = {
      {"all GPUs", [](auto&) {}, "named"},
      {"another index", [](auto& s) { s.layout = TestMigEntry("7g.40gb: 1", "[1]"); }},
      {"no MIG", [](auto& s) { s.gpu().mig_mode.reset(); }},
      {"balanced", [](auto& s) { s.layout = "all-balanced"; }, "named"},
      {"the profile that it had", [](auto& s) { s.layout = "all-3g.20gb"; }, "named"},
      {"another profile", [](auto& s) { s.layout = "all-7g.40gb"; }},
      {"its model", [](auto& s) { s.Filter("0x20B010DE"); }, "named"},
      {"the model of another GPU",
       [](auto& s) {
         s.Filter("0x20B010DE");
         s.gpu().name = "NVIDIA H100";
       }},
      {"the same name, but another PCI ID",
       [](auto& s) {
         s.Filter("0x20B010DE");
         s.gpu().pci_id = 0x20B210DE;
       }},
  };
  for (const PlanRow& row : rows) {
    PlanScene scene;
    scene.gpu() = TestA100InHalves(0);
    scene.gpu().present = false;
    scene.gpu().pci_id = 0;  // it is not stored
    row.change(scene);
    EXPECT_EQ(scene.Plan().value().named.contains("GPU-0") ? "named" : "", row.outcome) << row.what;
  }
  for (const bool named : {false, true}) {
    PlanScene scene;
    scene.gpu() = TestA100InHalves(0);
    scene.FailSetup(nvml::kUnknown);
    scene.layout = named ? "all-3g.20gb" : "all-7g.40gb";
    EXPECT_EQ(scene.Plan().value().named.contains("GPU-0"), named);
  }
}

}  // namespace
}  // namespace ndp::maintenance
