#include "cdi/lost_gpu.h"

#include <gtest/gtest.h>

#include <set>
#include <vector>

#include "testing/manual_clock.h"

namespace ndp::cdi {
namespace {

TEST(LostGpuTest, OnlyAGpuThatTheDriverStillListsIsCertainToStopTheHook) {
  using enum GpuAnswers;
  const struct {
    Reason reason;
    Remedy remedy;
    bool present;
    GpuAnswers answers;
  } rows[] = {
      {Reason::Xid(48), Remedy::kReset, true, kAll},
      {Reason::kRecoveryAction, Remedy::kReboot, true, kAll},
      {Reason::Xid(79), Remedy::kReboot, true, kOneIsLost},
      {Reason::kGpuLost, Remedy::kReboot, true, kOneIsLost},
      {Reason::Xid(79), Remedy::kReboot, false, kInDoubt},
      {Reason::Xid(79), Remedy::kWait, true, kInDoubt},
      {Reason::kGpuLost, Remedy::kReset, true, kInDoubt},
      {Reason::kGpuMissing, Remedy::kReboot, false, kAll},
      {Reason::kGpuHangs, Remedy::kNone, true, kInDoubt},
      {Reason::Xid(119), Remedy::kReboot, true, kInDoubt},
      {Reason::Xid(120), Remedy::kReset, true, kInDoubt},
  };
  const ManualClock clock;
  for (const auto& row : rows) {
    inventory::MachineState machine;
    machine.gpus.emplace_back().uuid = "GPU-a";
    machine.gpus[0].present = row.present;
    Conditions conditions(clock);
    conditions.Report(
        ConditionSource::kGpu,
        {{.target = {.gpu = "GPU-a"}, .reason = row.reason, .blocks = true, .remedy = row.remedy}});
    EXPECT_EQ(HowGpusAnswer(machine, conditions), row.answers) << row.reason;
  }
  // An excluded GPU has no condition.
  const Conditions none(clock);
  EXPECT_EQ(HowGpusAnswer({.unreadable = {{.lost = true}}}, none), kOneIsLost);
  EXPECT_EQ(HowGpusAnswer({.unreadable = {{.lost = false}}}, none), kInDoubt);
}

TEST(LostGpuTest, AutoMayTakeMountsAndOtherwiseAKnownLegacyModeWithholds) {
  using enum config::DeviceListStrategy;
  using Strategies = std::vector<config::DeviceListStrategy>;
  const struct {
    std::set<config::DeviceListStrategy> configured;
    Fact is_legacy, cdi;
    inventory::Platform platform;
    Strategies mounts;
    bool withholds;
  } rows[] = {
      {{kAuto},
       Fact::kYes,
       Fact::kYes,
       inventory::Platform::kNvml,
       {kCdiMounts, kDriverMounts},
       true},
      {{kAuto}, Fact::kUnseen, Fact::kNo, inventory::Platform::kNvml, {kDriverMounts}, false},
      {{kAuto}, Fact::kNo, Fact::kYes, inventory::Platform::kNvml, {}, false},
      {{kAuto}, Fact::kYes, Fact::kYes, inventory::Platform::kWsl, {}, false},
      {{kEnvvar}, Fact::kYes, Fact::kYes, inventory::Platform::kNvml, {}, true},
      {{kEnvvar}, Fact::kUnseen, Fact::kYes, inventory::Platform::kNvml, {}, false},
      {{kVolumeMounts}, Fact::kYes, Fact::kYes, inventory::Platform::kNvml, {}, true},
      {{kEnvvar, kCdiCri}, Fact::kYes, Fact::kYes, inventory::Platform::kNvml, {}, false},
      {{kEnvvar, kCdiCri}, Fact::kYes, Fact::kNo, inventory::Platform::kNvml, {}, true},
      {{kDriverMounts}, Fact::kYes, Fact::kYes, inventory::Platform::kNvml, {}, false},
  };
  const ManualClock clock;
  Conditions conditions(clock);
  const resources::PodDevices pods;
  resources::Resources offered;
  offered.resources = {{.name = "nvidia.com/gpu"}};
  int number = 0;
  for (const auto& row : rows) {
    SCOPED_TRACE(number++);
    config::Settings settings;
    settings.plugin.device_list_strategies = row.configured;
    const Delivery delivery = ChooseDelivery(
        settings,
        {.platform = row.platform,
         .runtime = {.name = "containerd", .cdi = row.cdi, .nvidia_is_default = Fact::kYes},
         .toolkit = {.is_legacy = row.is_legacy, .has_hook = Fact::kYes, .hook = HookProgram()},
         .injected = Fact::kYes,
         .reads_cdi_directory = Fact::kYes});
    const resources::Inputs in{settings, nullptr, pods, offered, conditions};
    EXPECT_EQ(MountsInPlaceOf(settings, delivery), row.mounts);
    EXPECT_EQ(!CheckLegacyHook(in, delivery, GpuAnswers::kOneIsLost).empty(), row.withholds);
    EXPECT_TRUE(CheckLegacyHook(in, delivery, GpuAnswers::kInDoubt).empty());
  }
}

}  // namespace
}  // namespace ndp::cdi
