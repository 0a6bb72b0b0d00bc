// What instances store about faults and fences, and what they take from each other's files.
#include "health/health_files.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "health/fault_history.h"
#include "testing/manual_clock.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::health {
namespace {
using namespace std::chrono_literals;

class HealthFilesTest : public testing::Test {
 protected:
  HealthFilesTest() { settings_.state_file = dir_ / "state"; }

  HealthFiles& Start() {
    return files_.emplace(
        context_, place_, settings_, fences_, [this] { return memory_; },
        [this](const HealthMemory& stored) { of_other_ = stored; });
  }
  store::File File(store::Id id) const { return HealthFile(id, place_, settings_); }
  SavedState Stored() const { return FromDoc(File(store::Id::kHealth).Read().value_or({})); }
  GpuRecord Broken() const {
    return {.faults = {{.condition = {.reason = Reason::Xid(48)}, .needs_reset = true}},
            .awaits_reset = true,
            .updated = clock_.Now()};
  }
  void StoreFault(const std::string& module = "") {
    const SavedState state{.boot_id = "boot-1", .module = module, .gpus = {{"GPU-a", Broken()}}};
    ASSERT_THAT(File(store::Id::kHealth).Write(ToDoc(state)), IsOk());
  }

  TempDir dir_;
  store::Place place_{.plugins = dir_.path(), .boot_id = "boot-1"};
  config::Health settings_;
  ManualClock clock_;
  metrics::Registry metrics_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::DirectoryWatcher directories_{*loop_};
  const os::PartContext context_{*loop_, clock_, directories_, metrics_, [] {}};
  Fences fences_{context_};
  HealthMemory memory_{.module = "7"};
  std::optional<HealthMemory> of_other_;
  std::optional<HealthFiles> files_;
};

TEST_F(HealthFilesTest, WithoutAStateFileAFenceIsRefusedButCanBeLifted) {
  place_.boot_id.clear();
  EXPECT_THAT(Start().SetFence("GPU-a", {}), IsError(Code::kUnsupported));
  place_.boot_id = "boot-1";
  settings_.state_file.clear();
  EXPECT_THAT(Start().SetFence("GPU-a", {}), IsError(Code::kUnsupported));
  EXPECT_THAT(fences_.all(), testing::IsEmpty());
  EXPECT_THAT(files_->SetFence("GPU-a", {.lifted = true}), IsOk());
}

TEST_F(HealthFilesTest, AnOperatorCanLiftAFenceFromAClockThatWasAhead) {
  fences_.Add({{"GPU-a", {.changed = clock_.Wall() + 1h}}});
  ASSERT_THAT(Start().SetFence("GPU-a", {.lifted = true}), IsOk());
  EXPECT_TRUE(Stored().fences.at("GPU-a").lifted);
  EXPECT_TRUE(fences_.all().at("GPU-a").lifted);
}

// With our older module beside them, its faults would end at the next start.
TEST_F(HealthFilesTest, TheModuleThatAnotherInstanceHasNamedStaysUnlessItIsOurs) {
  for (const auto& [named, stays] : {std::pair("1:8", "1:8"), std::pair("1:7", "")}) {
    Start();
    of_other_.reset();
    StoreFault(named);
    ASSERT_TRUE(RunUntil(*loop_, [&] { return of_other_.has_value(); }, 60s));
    EXPECT_EQ(Stored().module, stays);
    EXPECT_EQ(Start().saved().module, of_other_->module);
    std::filesystem::remove(settings_.state_file);
  }
}

TEST_F(HealthFilesTest, WithoutRecoveryARestartClearsFaults) {
  StoreFault();
  EXPECT_THAT(Start().saved().gpus, testing::SizeIs(1));
  settings_.recovery.enabled = false;
  EXPECT_THAT(Start().saved().gpus, testing::IsEmpty());
  memory_.gpus["GPU-b"] = Broken();
  files_->SaveNow();
  EXPECT_FALSE(Stored().gpus.contains("GPU-b"));
}

TEST_F(HealthFilesTest, WithoutABootIdStoredFaultsStayButAreInDoubt) {
  StoreFault();
  place_.boot_id.clear();
  const GpuRecord record = Start().saved().gpus.at("GPU-a");
  EXPECT_TRUE(record.faults.at(0).condition.boot_unknown);
  EXPECT_EQ(record.updated, MonoTime()) << "it may be a time of another boot";
  EXPECT_EQ(files_->conditions({}).at(0).reason, Reason::kStateNotSaved);
}

TEST_F(HealthFilesTest, TheLastFaultOfAStormIsStoredAtTheExit) {
  Start();
  for (const char* gpu : {"GPU-a", "GPU-b"}) {
    memory_.gpus[gpu] = Broken();
    files_->SaveNow();
    EXPECT_TRUE(Stored().gpus.contains(gpu));
  }
}

class FaultHistoryTest : public HealthFilesTest {
 protected:
  void Fail(FaultHistory& history) {
    clock_.Advance(1min);
    history.Observe({{.target = {.gpu = "GPU-a"},
                      .reason = Reason::Xid(48),
                      .blocks = true,
                      .remedy = Remedy::kReset,
                      .since = clock_.Wall()}},
                    {});
  }
  std::size_t Count() const {
    return CountedIncidents(history_.incidents(), "GPU-a", clock_.Wall()).size();
  }

  FaultHistory history_{context_, File(store::Id::kFaults), [] {}};
};

TEST_F(FaultHistoryTest, AFaultCountsAgainOnlyAfterTheGpuHasWorked) {
  Fail(history_);
  history_.Observe({}, {"GPU-b"});
  Fail(history_);
  EXPECT_EQ(Count(), 1U);
  history_.Observe({}, {"GPU-a"});
  Fail(history_);
  EXPECT_EQ(Count(), 2U);
}

TEST_F(FaultHistoryTest, AnInstanceHasFiveMinutesToSeeTheFaultOfAnother) {
  FaultHistory other(context_, File(store::Id::kFaults), [] {});
  Fail(other);
  other.SaveNow();
  ASSERT_TRUE(RunUntil(*loop_, [&] { return Count() == 1; }, 60s));
  for (const bool ends : {false, true}) {
    clock_.Advance(4min);
    history_.Observe({}, {"GPU-a"});
    EXPECT_EQ(history_.incidents().at("GPU-a").at(0).ended.has_value(), ends);
  }
}

}  // namespace
}  // namespace ndp::health
