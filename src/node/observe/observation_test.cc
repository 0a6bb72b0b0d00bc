#include "observe/observation.h"

#include <gtest/gtest.h>

#include <tuple>

#include "base/text.h"

namespace ndp::observe {
namespace {

Condition Blocking(Reason reason, std::string gpu = "GPU-0") {
  return {.target = {.gpu = std::move(gpu)}, .reason = std::move(reason), .blocks = true};
}

// The reasons, with "!" after those that block.
std::string Observed(const std::vector<Condition>& found, const ObserverAccess& access = {},
                     inventory::Gpu gpu = {}) {
  gpu.uuid = "GPU-0";
  std::vector<std::string> reasons;
  for (const Condition& each : ObservedConditions(found, {.gpus = {gpu}}, access)) {
    reasons.push_back(each.reason.name() + (each.blocks ? "!" : ""));
  }
  return Join(reasons, " ");
}

TEST(ObservationTest, LostAccessIsNoFaultAndHidesNone) {
  const ObserverAccess denied{.denied = {"GPU-0"}};
  const Condition no_driver = Blocking(Reason::kDriverUnavailable, "");
  EXPECT_EQ(Observed({}), "");
  EXPECT_EQ(Observed({Blocking(Reason::kGpuMissing)}), "GpuMissing!");
  EXPECT_EQ(Observed({Blocking(Reason::kGpuMissing)}, denied), "PartlyObserved");
  EXPECT_EQ(Observed({Blocking(Reason::kGpuMissing, "0000:07:00.0")}), "PartlyObserved");
  EXPECT_EQ(Observed({Blocking(Reason::Xid(48)), Blocking(Reason::kDriverError)}, denied),
            "Xid48!");
  EXPECT_EQ(Observed({no_driver, Blocking(Reason::kDriverError)}),
            "DriverUnavailable PartlyObserved");
  EXPECT_EQ(Observed({no_driver, Blocking(Reason::kGpuLost)}), "DriverUnavailable GpuLost!");
  EXPECT_EQ(Observed({no_driver}, {.driver_hangs = true}), "DriverUnavailable!");
  EXPECT_EQ(Observed({{.reason = Reason::kEventsNotWatched}}), "PartlyObserved");
}

TEST(ObservationTest, OnlyAReadableInstanceProvesThePermissionForMig) {
  inventory::Gpu gpu;
  gpu.mig_mode = nvml::MigMode{.current = true};
  EXPECT_EQ(Observed({}, {}, gpu), "PartlyObserved");
  gpu.mig.emplace_back();
  EXPECT_EQ(Observed({}, {}, gpu), "");
  gpu.mig[0].gpu_instance_profile = std::unexpected(nvml::Failure{.status = nvml::kNoPermission});
  EXPECT_EQ(Observed({Blocking(Reason::kRowRemapFailed)}, {}, gpu),
            "RowRemapFailed! PartlyObserved");
}

TEST(ObservationTest, TheReasonAndTheRemedyChooseTheStep) {
  const std::tuple<Reason, Remedy, std::string_view> steps[] = {
      {Reason::Xid(48), Remedy::kReset, "cordon*pods*stop*observer*--gpu-reset -i GPU-0`*reboot*"},
      {Reason::Xid(79), Remedy::kReboot, "drain and reboot*power-cycle*"},
      {Reason::Xid(62), Remedy::kNone, "*delete the observer's pod*"},
      {Reason::Xid(62), Remedy::kWait, "as for the plugin"},
      {Reason::kGpuMissing, Remedy::kReboot, "*reboot*power-cycle*reseat*"},
      {Reason::kGpuHangs, Remedy::kWait, "look for NVRM*"},
      {Reason::kNvLinkDown, Remedy::kNone, "*NVLinks*stop*--gpu-reset*"},
      {Reason::kRepeatedFaults, Remedy::kNone, "have the GPU inspected"},
      {Reason::kTooHot, Remedy::kNone, "as for the plugin"}};
  for (const auto& [reason, remedy, expected] : steps) {
    const std::string step = StepWithoutPlugin({.target = {.gpu = "GPU-0"},
                                                .reason = reason,
                                                .next_step = "as for the plugin",
                                                .remedy = remedy});
    EXPECT_TRUE(WildcardMatch(expected, step)) << reason.name() << ": " << step;
  }
}

}  // namespace
}  // namespace ndp::observe
