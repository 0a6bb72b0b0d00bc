// What the GpuMonitor does if calls time out.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/gpu_monitor_fixture.h"

namespace ndp::health {
namespace {

class StallTest : public GpuMonitorTest {
 protected:
  void SetStatus(const char* pci, int status) {
    machine_.Edit(pci, [status](auto& gpu) { gpu.status = status; });
  }
};

TEST_F(StallTest, AGpuThatTimesOutIsBlamedAloneAndComesBack) {
  Start();
  // A GPU that has never answered is withheld before it is blamed.
  ASSERT_TRUE(Until([&] { return monitor_->WorkingGpus().size() == 2; }));
  SetStatus(kA, nvml::kStalled);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  EXPECT_TRUE(monitor_->AvoidsAnyGpu());
  EXPECT_EQ(Why("GPU-a")->remedy, Remedy::kNone) << "so the node is repaired if it lasts";
  SetStatus(kA, nvml::kSuccess);
  EXPECT_TRUE(UntilHealthy("GPU-a"));
  EXPECT_THAT(summaries_, testing::ElementsAre("/", "GpuHangs/", "/"));
  EXPECT_THAT(refreshes_, testing::IsEmpty());
  EXPECT_EQ(machine_.calls("OpenEvents"), 1) << "a new set could lose events";
}

TEST_F(StallTest, IfAllGpusTimeOutNoneIsBlamed) {
  settings_.polling.interval = 1h;
  Start();
  ASSERT_TRUE(Until([&] {
    return !monitor_->AwaitsFirstProbe("GPU-a") && !monitor_->AwaitsFirstProbe("GPU-b");
  }));
  for (const char* pci : {kA, kB}) SetStatus(pci, nvml::kStalled);
  machine_.Raise({.type = nvml::kEventDoubleBitEcc, .pci_bus_id = kA});  // so that it is probed
  EXPECT_TRUE(Until([&] { return Summary() == "DriverUnavailable/DriverUnavailable"; }));
  EXPECT_THAT(Found("GpuHangs"), testing::IsEmpty());
  EXPECT_TRUE(monitor_->responsiveness().NoGpuAnswers());
  EXPECT_THAT(refreshes_, testing::IsEmpty());
  SetStatus(kB, nvml::kSuccess);
  EXPECT_TRUE(Until([&] { return Summary() == "GpuHangs/"; }));
  EXPECT_FALSE(monitor_->responsiveness().NoGpuAnswers());
  EXPECT_EQ(std::ranges::count(summaries_, "/"), 1) << "the stalled one was never offered again";
}

TEST_F(StallTest, AfterTheDriverHasHungEachGpuReturnsWithItsOwnAnswer) {
  Start();
  monitor_->OnDriverFailed(Error(Code::kDeadlineExceeded, "opening the driver does not return"));
  ASSERT_TRUE(UntilUnhealthy("GPU-a"));
  Scan();
  EXPECT_EQ(Summary(), "DriverUnavailable/DriverUnavailable");
  EXPECT_TRUE(Until([&] { return Summary() == "/"; }));
}

TEST_F(StallTest, AnErrorIsNoReasonToOfferASilentGpuAgain) {
  settings_.polling.interval = 1h;
  Start();
  ASSERT_TRUE(Until([&] { return monitor_->WorkingGpus().size() == 2; }));
  for (const char* pci : {kA, kB}) SetStatus(pci, nvml::kStalled);
  machine_.Raise({.type = nvml::kEventDoubleBitEcc, .pci_bus_id = kA});  // so that it is probed
  ASSERT_TRUE(Until([&] { return Summary() == "DriverUnavailable/DriverUnavailable"; }));
  SetStatus(kA, nvml::kUnknown);
  EXPECT_TRUE(Until([&] { return Summary() == "DriverError/GpuHangs"; }));
}

TEST_F(StallTest, AnExcludedGpuNeedNotAnswer) {
  Start();
  monitor_->SetExcluded({"GPU-b"});
  SetStatus(kA, nvml::kStalled);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  EXPECT_EQ(ReasonOf("GPU-a"), "GpuHangs");
}

TEST_F(StallTest, LaterProbesDoNotMakeAGpuUncheckedAgain) {
  settings_.polling.interval = 1h;
  Start();
  const auto is_checked = [&] { return !monitor_->AwaitsFirstProbe("GPU-a"); };
  ASSERT_THAT(monitor_->Clear("GPU-a"), IsOk());
  EXPECT_FALSE(is_checked());
  ASSERT_TRUE(Until(is_checked));

  machine_.Edit(kA, [](auto& gpu) { gpu.hang = true; });
  const int samples = machine_.calls("Sample");
  settings_.polling.interval = 1ms;
  monitor_->Configure(settings_);
  // The polls of the other GPU show that the timer has fired.
  ASSERT_TRUE(Until([&] { return machine_.calls("Sample") >= samples + 3; }));
  EXPECT_TRUE(is_checked());

  machine_.Edit(kA, [](auto& gpu) { gpu.hang = false; });
  OpenDriver();
  Scan();
  EXPECT_FALSE(is_checked()) << "the result is from the last session";
}

TEST_F(StallTest, AGpuWhoseProbeHangsIsNotCheckedUntilItIsBlamed) {
  ShortenWatchdog();
  Start();
  machine_.Edit(kA, [](auto& gpu) { gpu.hang = true; });
  monitor_->OnReset("GPU-a", clock_.Now());
  EXPECT_TRUE(Until([&] { return !monitor_->AwaitsFirstProbe("GPU-a"); }));
  Update();
  EXPECT_FALSE(Healthy("GPU-a"));
}

TEST_F(StallTest, GspTimeoutsOfAllGpusAreNotThoseOfOne) {
  Start();
  for (const char* pci : {kA, kB}) machine_.RaiseXid(pci, 119);
  EXPECT_TRUE(Until([&] { return Summary() == "Xid119/Xid119"; }));
  EXPECT_TRUE(monitor_->responsiveness().NoGpuAnswers());
}

TEST_F(StallTest, AfterAGspTimeoutOnlyAResetOpensTheGate) {
  settings_.polling.enabled = false;
  Start();
  machine_.RaiseXid(kA, 119);
  EXPECT_TRUE(UntilUnhealthy("GPU-a"));
  Pass(10 * settings_.recovery.hold_off);
  EXPECT_EQ(machine_.calls("Identify"), 0);
  monitor_->OnReset("GPU-a", clock_.Now());
  EXPECT_TRUE(Until([&] { return machine_.calls("Sample") == 1; }));
  EXPECT_TRUE(UntilHealthy("GPU-a"));
}

}  // namespace
}  // namespace ndp::health
