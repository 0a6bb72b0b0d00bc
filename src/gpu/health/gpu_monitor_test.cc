#include "health/gpu_monitor.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/gpu_monitor_fixture.h"
#include "testing/manual_clock.h"

namespace ndp::health {
namespace {
using ::testing::ElementsAre;
using ::testing::HasSubstr;

TEST_F(GpuMonitorTest, AFaultMarksItsGpuAndGoesAway) {
  Start();
  machine_.RaiseXid(kA, 61);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  EXPECT_EQ(ReasonOf("GPU-a"), "Xid61");
  EXPECT_TRUE(Healthy("GPU-b"));
  EXPECT_TRUE(UntilHealthy("GPU-a"));
}

TEST_F(GpuMonitorTest, AGpuIsAvoidedForHalfAnHourAfterItsXidHasCleared) {
  ManualClock clock;
  HealthMemory memory;
  memory.gpus["GPU-a"].faults = {{.condition = {.reason = Reason::Xid(61)}}};
  memory.gpus["GPU-b"].faults = {{.condition = {.reason = Reason::kGpuHangs}}};
  GpuMonitor monitor({*loop_, clock, *worker_, host_, metrics_, host_}, settings_, memory,
                     {.changed = [] {}}, {});
  clock.Advance(1h);
  ASSERT_THAT(monitor.Clear("all"), IsOk());
  clock.Advance(29min);
  ASSERT_THAT(monitor.Clear("all"), IsOk());
  EXPECT_TRUE(monitor.ProgramsDiedOn("GPU-a"));
  EXPECT_FALSE(monitor.ProgramsDiedOn("GPU-b"));
  clock.Advance(1min);
  EXPECT_FALSE(monitor.ProgramsDiedOn("GPU-a"));
}

TEST_F(GpuMonitorTest, HarmlessXidsOnlyCount) {
  Start();
  machine_.RaiseXid(kA, 31);
  machine_.RaiseXid(kA, 63);
  EXPECT_TRUE(Until([&] { return metrics_.Text().find(R"(xid="63")") != std::string::npos; }));
  Pass(50ms);
  EXPECT_TRUE(Healthy("GPU-a"));
}

TEST_F(GpuMonitorTest, MigFaultsReachTheInstanceThatTheyName) {
  machine_.Edit(kA, [](auto& gpu) {
    gpu.gpu.mig_mode = nvml::MigMode{.current = true, .pending = true};
    gpu.gpu.mig_devices = {{.uuid = "MIG-1", .gpu_instance = 1},
                           {.uuid = "MIG-2", .gpu_instance = 2}};
  });
  Start();
  machine_.RaiseXid(kA, 61, 2, 0);
  EXPECT_TRUE(Until([&] { return Why("GPU-a", 2) != nullptr; }));
  EXPECT_EQ(Why("GPU-a", 1), nullptr);
  EXPECT_FALSE(Healthy("GPU-a")) << "the whole GPU has the faults of its parts";
  machine_.RaiseXid(kA, 95, 2, 0);
  EXPECT_TRUE(Until([&] { return Why("GPU-a", 1) != nullptr; }));
}

TEST_F(GpuMonitorTest, RecoveryActionDecidesForXid154) {
  machine_.Edit(kA, [](auto& gpu) { gpu.sample.recovery_action = 0; });
  settings_.polling.enabled = false;
  Start();
  machine_.RaiseXid(kA, 154);
  EXPECT_TRUE(Until([&] { return machine_.calls("RecoveryAction") >= 2; })) << "at once and later";
  EXPECT_TRUE(Healthy("GPU-a"));
  machine_.Edit(kA, [](auto& gpu) { gpu.sample.recovery_action = 1; });
  machine_.RaiseXid(kA, 154);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  EXPECT_EQ(ReasonOf("GPU-a"), "RecoveryAction");
  Pass(100ms);
  EXPECT_FALSE(Healthy("GPU-a"));
  machine_.Edit(kA, [](auto& gpu) { gpu.sample.recovery_action = 0; });
  EXPECT_TRUE(UntilHealthy("GPU-a"));
}

TEST_F(GpuMonitorTest, AbsentAndBackIsEvidence) {
  Start();
  machine_.RemoveGpu(kB);
  Scan();
  EXPECT_FALSE(Healthy("GPU-b"));
  EXPECT_EQ(ReasonOf("GPU-b"), "GpuMissing");
  machine_.AddGpu("GPU-b", kB);
  Scan();
  EXPECT_TRUE(UntilHealthy("GPU-b"));
}

TEST_F(GpuMonitorTest, FaultsLastOverARestartButNotOverAReboot) {
  Start();
  machine_.RaiseXid(kA, 79);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  const auto since = Why("GPU-a")->since;
  EXPECT_TRUE(UntilSaved());
  Make();
  Scan();
  EXPECT_FALSE(Healthy("GPU-a"));
  EXPECT_EQ(Why("GPU-a")->since, since);
  dir_.Write("proc/sys/kernel/random/boot_id", "boot-2\n");
  Make();
  Scan();
  EXPECT_TRUE(Healthy("GPU-a"));
}

TEST_F(GpuMonitorTest, AGpuThatWasNotScannedYetHasNoIndex) {
  Start();
  machine_.RaiseXid(kB, 79);
  EXPECT_TRUE(UntilSaved());
  Make();
  EXPECT_THAT(monitor_->Clear("0"), IsError(Code::kNotFound));
  EXPECT_THAT(monitor_->Clear("GPU-b"), IsOk());
}

TEST_F(GpuMonitorTest, AReloadedModuleIsEvidenceAlsoOverARestart) {
  Start();
  machine_.RaiseXid(kA, 79);
  EXPECT_TRUE(UntilSaved());
  std::filesystem::create_directories(dir_ / "sys/module/other");
  std::filesystem::remove(dir_ / "sys/module/nvidia");
  std::filesystem::rename(dir_ / "sys/module/other", dir_ / "sys/module/nvidia");
  Make();
  Scan();
  EXPECT_TRUE(UntilHealthy("GPU-a"));
}

TEST_F(GpuMonitorTest, AStateFileThatCannotBeWrittenIsAWarningUntilItCan) {
  settings_.state_file = dir_ / "missing/state";
  Start();
  machine_.RaiseXid(kA, 79);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  EXPECT_TRUE(Until([&] { return !Found("StateNotSaved").empty(); }));
  std::filesystem::create_directory(dir_ / "missing");
  EXPECT_TRUE(Until([&] { return Found("StateNotSaved").empty(); }));
  EXPECT_TRUE(std::filesystem::exists(settings_.state_file));
}

TEST_F(GpuMonitorTest, AFenceLastsUntilItIsLifted) {
  Start();
  EXPECT_THAT(monitor_->UuidOf("1"), IsOkAnd("GPU-b"));
  ASSERT_THAT(files_->SetFence("GPU-b", {.reason = "RMA 7"}), IsOk());
  Update();
  EXPECT_EQ(Why("GPU-b")->message, "fenced: RMA 7");
  machine_.RemoveGpu(kA);
  Make();
  Scan();
  EXPECT_EQ(ReasonOf("GPU-b"), "Fenced") << "over a restart, though its index has changed";
  EXPECT_THAT(monitor_->Clear("all"), IsOk());
  EXPECT_FALSE(Healthy("GPU-b")) << "a fence is not a fault";
  EXPECT_THAT(files_->SetFence("GPU-b", {.lifted = true}), IsOk());
  EXPECT_TRUE(UntilHealthy("GPU-b"));
}

TEST_F(GpuMonitorTest, AWriteKeepsWhatAnotherInstanceHasStored) {
  Start();
  const store::File file(store::Id::kHealth, store::PlaceOf(dir_.path(), dir_.path()),
                         settings_.state_file);
  ASSERT_THAT(file.Write(ToDoc({.boot_id = "boot-1",
                                .module = {},
                                .gpus = {{"GPU-c", {.absent = true}}},
                                .fences = {{"GPU-b", {.reason = "of the other"}}}})),
              IsOk());
  machine_.RaiseXid(kA, 79);
  EXPECT_TRUE(Until([&] { return FromDoc(file.Read().value_or({})).gpus.contains("GPU-a"); }));
  EXPECT_TRUE(UntilUnhealthy("GPU-b"));
  const SavedState stored = FromDoc(file.Read().value_or({}));
  EXPECT_THAT(stored.gpus, ElementsAre(testing::Key("GPU-a"), testing::Key("GPU-c")));
  EXPECT_THAT(stored.fences, ElementsAre(testing::Key("GPU-b")));
}

TEST_F(GpuMonitorTest, AFenceEndsWhenItsTimeIsOver) {
  ManualClock clock;
  bool changed = false;
  Fences fences({*loop_, clock, *directories_, metrics_, [&] { changed = true; }});
  const auto holds = [&] {
    return !fences.conditions([](const std::string&) { return true; }).empty();
  };
  fences.Add({{"GPU-a", {.reason = "x", .until = clock.Wall() + 50ms}}});
  EXPECT_TRUE(holds());
  changed = false;
  clock.Advance(50ms);
  EXPECT_TRUE(Until([&] { return changed; })) << "it asks for an update";
  EXPECT_FALSE(holds());
}

TEST_F(GpuMonitorTest, AFenceThatCannotBeSavedIsRefused) {
  settings_.state_file = "/nonexistent-directory/state";
  Start();
  EXPECT_FALSE(files_->SetFence("GPU-a", {.reason = "x"}).ok());
  EXPECT_THAT(monitor_->UuidOf("7"), IsErrorThat(Code::kNotFound, HasSubstr("no GPU '7'")));
  Update();
  EXPECT_TRUE(Healthy("GPU-a"));
}

TEST_F(GpuMonitorTest, AnExcludedGpuIsNotWatched) {
  Make();
  monitor_->SetExcluded({"GPU-b"});
  OpenDriver();
  Scan();
  ASSERT_TRUE(Until([&] { return machine_.registered(kA); }));
  EXPECT_FALSE(machine_.registered(kB));
  EXPECT_TRUE(Healthy("GPU-b"));
  machine_.Edit(kB, [](auto& gpu) { gpu.sample.remapped_rows = {.failure = true}; });
  settings_.polling.interval = 1h;
  monitor_->Configure(settings_);
  monitor_->SetExcluded({});
  EXPECT_TRUE(Until([&] { return machine_.registered(kB); })) << "watched from now on";
  EXPECT_TRUE(UntilUnhealthy("GPU-b")) << "and probed at once";
  EXPECT_EQ(ReasonOf("GPU-b"), "RowRemapFailed");
}

TEST_F(GpuMonitorTest, ExcludingAndIncludingIsNotAFault) {
  Start();
  monitor_->SetExcluded({"GPU-b"});
  Scan();
  monitor_->SetExcluded({});
  Scan();
  Pass(20ms);
  EXPECT_THAT(summaries_, ElementsAre("/"));
}

TEST_F(GpuMonitorTest, TheComputeModeCountsOnceTwoPollsAgree) {
  machine_.Edit(kA, [](auto& gpu) { gpu.sample.compute_mode = 3; });
  Start();
  const auto mode = [&] {
    inventory::MachineState machine;
    machine.gpus.push_back(inventory::Gpu{{.uuid = "GPU-a"}});
    monitor_->AddUse(machine);
    return machine.gpus[0].compute_mode;
  };
  EXPECT_TRUE(Until([&] { return mode() == 3; }));
  machine_.Edit(kA, [](auto& gpu) { gpu.sample.compute_mode = 0; });
  EXPECT_TRUE(Until([&] { return mode() == 0; }));
  settings_.polling.enabled = false;
  monitor_->Configure(settings_);
  EXPECT_EQ(mode(), std::nullopt) << "it may change now, and we would not see it";
}

TEST_F(GpuMonitorTest, ClearingAnUnknownGpuIsAnError) {
  Start();
  EXPECT_THAT(monitor_->Clear("7"), IsErrorThat(Code::kNotFound, HasSubstr("no GPU '7'")));
  EXPECT_THAT(monitor_->Clear("all"), IsOk());
}

}  // namespace
}  // namespace ndp::health
