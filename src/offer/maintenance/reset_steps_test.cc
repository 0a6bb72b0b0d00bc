#include "maintenance/reset_steps.h"

#include <gtest/gtest.h>

#include <chrono>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "testing/fake_driver.h"
#include "testing/manual_clock.h"

namespace ndp::maintenance {
namespace {

// A GPU in persistence mode. `calls` lists what was done to it, and `failures` makes calls fail.
class RecordingTools final : public GpuTools {
 public:
  const Clock& clock() const override { return time; }
  const std::string& pci_bus_id() const override { return address; }
  Result<std::shared_ptr<nvml::Driver>> OpenDriver() override { return machine.Open(); }
  Result<ResetRecord> ReadRecord() override { return record; }
  Status ChangeRecord(const std::function<Status(ResetRecord&)>& change) override {
    if (failures.contains("store")) return Error(failures.at("store"), "no");
    return change(record);
  }
  Result<bool> HasPersistence() override { return persistence; }
  Status SetPersistence(bool on) override {
    NDP_TRY(Call(on ? "on" : "off"));
    persistence = on;
    return {};
  }
  Status ResetGpu() override {
    during_reset = record;
    return Call("reset");
  }
  Status EndIdleMps() override { return Call("mps"); }

  Status Call(const std::string& name) {
    calls += (calls.empty() ? "" : " ") + name;
    return failures.contains(name) ? Error(failures.at(name), "no") : Status();
  }

  ManualClock time;
  FakeMachine machine;
  std::string address = "0000:01:00.0", calls;
  bool persistence = true;
  std::map<std::string, Code> failures;
  ResetRecord record, during_reset;
};

TEST(ResetStepsTest, AResetBeginsOnlyIfItIsStillWantedAndNoOtherIsOpen) {
  using enum ResetState;
  const struct {
    const char* what;
    bool automatic;
    const char* stored_id;
    ResetState stored;
    bool begins;
  } rows[] = {
      {"requested", false, "a", kWaiting, true},
      {"cancelled", false, "a", kNone, false},
      {"done by another instance", false, "a", kDone, false},
      {"replaced by a later request", false, "b", kWaiting, false},
      {"a later request is done", false, "b", kDone, false},
      {"automatic", true, "b", kFailed, true},
      {"automatic beside a request", true, "b", kWaiting, false},
      {"automatic beside a running reset", true, "b", kRunning, false},
  };
  for (const auto& row : rows) {
    RecordingTools tools;
    tools.record = {.id = row.stored_id, .state = row.stored};
    const Reset reset{.id = "a", .automatic = row.automatic};
    const Status result = RunReset(reset, tools);
    EXPECT_EQ(tools.calls, row.begins ? "mps off reset on" : "") << row.what;
    EXPECT_EQ(tools.record.automatic.size(), row.begins && row.automatic ? 1U : 0U) << row.what;
    SetResult(reset, result, tools.time.Now(), tools.record);
    EXPECT_EQ(tools.record.state, row.begins ? kDone : row.stored) << row.what;
  }
}

TEST(ResetStepsTest, AFailedStepStopsTheResetAndPersistenceModeIsRestored) {
  const struct {
    const char* failing;
    Code code;
    const char* calls;
    bool counts, was_reset;
  } rows[] = {
      {"store", Code::kInternal, "", false, false},
      {"mps", Code::kUnavailable, "mps", false, false},
      {"off", Code::kInternal, "mps off", false, false},
      // A refusal has not reached the GPU.
      {"reset", Code::kUnavailable, "mps off reset on", false, false},
      {"reset", Code::kInternal, "mps off reset on", true, false},
      {"on", Code::kInternal, "mps off reset on", true, true},
  };
  for (const auto& row : rows) {
    SCOPED_TRACE(row.failing);
    RecordingTools tools;
    tools.failures[row.failing] = row.code;
    EXPECT_FALSE(RunReset({.id = "a", .automatic = true}, tools).ok());
    EXPECT_EQ(tools.calls, row.calls);
    EXPECT_EQ(tools.record.automatic.size(), row.counts ? 1U : 0U);
    EXPECT_EQ(tools.record.reset_at.has_value(), row.was_reset);
    EXPECT_EQ(tools.record.restore_persistence, !tools.persistence);
  }
}

TEST(ResetStepsTest, TheErrorOfAResetIsNotHiddenByThatOfPersistenceMode) {
  RecordingTools tools;
  tools.failures = {{"reset", Code::kUnavailable}, {"on", Code::kInternal}};
  const Status result = RunReset({.id = "a", .automatic = true}, tools);
  ASSERT_FALSE(result.ok());
  EXPECT_EQ(result.error().code(), Code::kUnavailable);

  tools.persistence = true;
  const Status changed = WithoutPersistence(tools, [&tools] { return tools.ResetGpu(); });
  ASSERT_FALSE(changed.ok());
  EXPECT_EQ(changed.error().code(), Code::kUnavailable);
}

TEST(ResetStepsTest, PersistenceModeThatWasOffStaysOff) {
  RecordingTools tools;
  tools.persistence = false;
  EXPECT_TRUE(RunReset({.id = "a", .automatic = true}, tools).ok());
  EXPECT_TRUE(WithoutPersistence(tools, [&tools] { return tools.ResetGpu(); }).ok());
  EXPECT_EQ(tools.calls, "mps reset reset");
}

TEST(ResetStepsTest, AResetThatLeavesMigUnchangedHasFailed) {
  const struct {
    const char* what;
    bool had_mig, pending;
    unsigned devices;
    bool worked;
  } rows[] = {{"nothing is left", true, true, 0, true},
              {"a MIG device is left", true, true, 1, false},
              {"the new mode is still pending", true, false, 0, false},
              {"there was nothing to compare", false, true, 1, true}};
  for (const auto& row : rows) {
    RecordingTools tools;
    nvml::Gpu& after = tools.machine.AddGpu("GPU-0", tools.address).gpu;
    after.mig_mode = {.current = true, .pending = row.pending};
    after.mig_devices.resize(row.devices);
    const Reset reset{.id = "a", .automatic = true, .leaves_trace = row.had_mig};
    EXPECT_EQ(RunReset(reset, tools).ok(), row.worked) << row.what;
    EXPECT_EQ(tools.record.reset_at.has_value(), row.worked) << row.what;
  }
}

TEST(ResetStepsTest, AChangeOfTheMigModeAlsoRestoresPersistenceMode) {
  const struct {
    const char *failing, *calls;
    bool ok;
  } rows[] = {{"", "off reset on", true},
              {"store", "reset", true},
              {"off", "off reset", true},
              {"reset", "off reset on", false},
              {"on", "off reset on", false}};
  for (const auto& row : rows) {
    RecordingTools tools;
    tools.failures[row.failing] = Code::kInternal;
    EXPECT_EQ(WithoutPersistence(tools, [&tools] { return tools.ResetGpu(); }).ok(), row.ok)
        << row.failing;
    EXPECT_EQ(tools.calls, row.calls) << row.failing;
    EXPECT_EQ(tools.record.restore_persistence, !tools.persistence) << row.failing;
  }
}

TEST(ResetStepsTest, AResetThatCrashesTheNodeHasAlreadyBeenCounted) {
  RecordingTools tools;
  const WallTime now = tools.time.Wall();
  const WallTime last = now - std::chrono::hours(1);
  tools.record.automatic = {now - std::chrono::days(2), last};
  EXPECT_TRUE(RunReset({.id = "a", .automatic = true}, tools).ok());
  EXPECT_EQ(tools.during_reset.automatic, (std::vector{last, now}));
  EXPECT_EQ(tools.during_reset.state, ResetState::kRunning);
  EXPECT_TRUE(tools.during_reset.restore_persistence);
}

TEST(ResetStepsTest, AnOpenResetIsNotRequestedTwiceAndARunningOneCannotBeCancelled) {
  using enum ResetState;
  const struct {
    ResetState before, requested;
    const char* id;
    bool cancels;
  } rows[] = {{kNone, kWaiting, "new", false},
              {kWaiting, kWaiting, "old", true},
              {kRunning, kRunning, "old", false},
              {kDone, kWaiting, "new", false},
              {kFailed, kWaiting, "new", true}};
  for (const auto& row : rows) {
    ResetRecord record{.id = "old", .state = row.before};
    RequestReset("new", record);
    EXPECT_EQ(record.state, row.requested);
    EXPECT_EQ(record.id, row.id);
    record.state = row.before;
    EXPECT_EQ(CancelReset(record).ok(), row.cancels);
    EXPECT_EQ(record.state, row.cancels ? kNone : row.before);
  }
}

TEST(ResetStepsTest, AResetThatIsRepeatedLeavesNoResult) {
  using enum ResetState;
  const struct {
    bool automatic;
    const char* earlier_error;
    ResetState state;
  } rows[] = {{false, "", kWaiting}, {true, "", kNone}, {true, "no", kFailed}};
  for (const auto& row : rows) {
    ResetRecord record{
        .id = "a", .state = kRunning, .restore_persistence = true, .error = row.earlier_error};
    SetResult({.id = "a", .automatic = row.automatic, .repeats = true},
              Error(Code::kNotFound, "no driver"), {}, record);
    EXPECT_EQ(record.state, row.state);
    EXPECT_EQ(record.error, row.earlier_error);
    EXPECT_EQ(record.interrupted, row.automatic);
    EXPECT_FALSE(record.ended.has_value());
  }
}

}  // namespace
}  // namespace ndp::maintenance
