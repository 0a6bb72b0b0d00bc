#include "observe/observation.h"

#include <gtest/gtest.h>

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

TEST(ObservationTest, StepsNeedNoPlugin) {
  const std::pair<std::string_view, std::string_view> steps[] = {
      {"check `nvidia-smi -q`; ndp retries", "check `nvidia-smi -q`; ndp retries"},
      {"inspect it; for dates: ndp status <GPU>; then: ndp health forget <GPU>", "inspect it"},
      {"run `ndp doctor`", "after the repair, delete the observer's pod to clear the fault"},
      {"try ndp reset <GPU> or a reboot",
       "try `nvidia-smi --gpu-reset -i GPU-0` or a reboot; before a reset, stop the node's device "
       "plugin, observer and other monitors"}};
  for (const auto& [step, expected] : steps) EXPECT_EQ(StepWithoutPlugin(step, "GPU-0"), expected);
}

}  // namespace
}  // namespace ndp::observe
