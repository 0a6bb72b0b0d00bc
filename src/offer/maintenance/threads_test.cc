// Runs each thread of the module while the loop goes on, so that ThreadSanitizer sees both.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "maintenance/maintenance.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"
#include "testing/test_machine.h"

namespace ndp::maintenance {
namespace {

// Only the ledger has the GPU, and nvidia-smi is a script.
class MaintenanceThreadsTest : public testing::Test {
 protected:
  MaintenanceThreadsTest() {
    root_.Write("mode", "Enabled\n");
    root_.Write("calls", "");
    const auto smi = root_.Write("usr/bin/nvidia-smi", R"sh(#!/bin/sh
cd "$(dirname "$0")/../.."
: >called
while [ -e called ]; do sleep 0.01; done
case $3 in
  --query-gpu=*) cat mode ;;
  --query*) ;;
  *) echo "$3$4" >>calls ;;
esac
case $3$4 in
  -pm0) echo Disabled >mode ;;
  -pm1) echo Enabled >mode ;;
  --gpu-reset) echo "GPU $2 was successfully reset." ;;
esac
)sh");
    std::filesystem::permissions(smi, std::filesystem::perms::owner_all);
    ledger_.machine = std::make_shared<inventory::MachineState>(TestMachine({gpu_}));
    ledger_.gpus.emplace_back();
    ledger_.gpus[0].uuid = gpu_.uuid;
    ledger_.gpus[0].occupancy = report::Occupancy::kFree;
    maintenance_.Start();
    machine_.Start();
  }

  // The program never destroys its machine, so the machine does not wait for its threads.
  void TearDown() override {
    machine_.Suspend(true);
    EXPECT_TRUE(UpdateUntil([&] { return machine_.session().closed(); }));
  }

  config::Settings MakeSettings() const {
    root_.Write("proc/sys/kernel/random/boot_id", "one\n");
    std::filesystem::create_directory(root_ / "plugins");
    config::Settings settings;
    settings.common.driver_root_ctr_path = settings.common.host_root = root_.path();
    // A job waits for a driver session, and that of a Tegra system needs no NVML.
    settings.common.device_discovery_strategy = config::DiscoveryStrategy::kTegra;
    settings.plugin.socket_dir = root_ / "plugins";
    settings.health.state_file = root_ / "plugins/.ndp-health";
    settings.health.grace = std::chrono::milliseconds(1);  // a round ends only after it
    return settings;
  }

  // Each call of nvidia-smi lasts until there has been a whole update during it.
  bool UpdateUntil(const std::function<bool()>& condition) {
    os::EventLoop::Handle wake;
    const auto update = [&] {
      const bool called = std::filesystem::exists(root_ / "called");
      maintenance_.Update(in_);
      if (called) std::filesystem::remove(root_ / "called");
      wake = loop_->After(std::chrono::milliseconds(10), [] {});
      return condition();
    };
    return RunUntil(*loop_, update, std::chrono::seconds(60));
  }

  bool HasEndedAs(ResetState state) const {
    return !maintenance_.in_round() && maintenance_.Progress(gpu_).value_or({}).state == state;
  }

  TempDir root_;
  const config::Settings settings_ = MakeSettings();
  const inventory::Gpu gpu_ = TestGpu(0);
  const std::unique_ptr<os::EventLoop> loop_ = *os::EventLoop::Create();
  SystemClock clock_;
  os::DirectoryWatcher directories_{*loop_};
  metrics::Registry metrics_;
  const os::PartContext context_{*loop_, clock_, directories_, metrics_, [] {}};
  Conditions conditions_{clock_};
  resources::Resources resources_;
  ledger::Ledger ledger_;
  const ledger::PodNames names_;
  const MaintenanceInputs in_{settings_, resources_, ledger_, names_};
  instances::Instances instances_{settings_.plugin.socket_dir};
  health::Machine machine_{context_, settings_};
  Maintenance maintenance_{
      {context_, machine_, conditions_,
       [](const std::set<std::string>&, MonoTime blocked) { return std::optional(blocked); },
       instances_},
      settings_};
};

TEST_F(MaintenanceThreadsTest, AReset) {
  ASSERT_THAT(maintenance_.Request(in_, gpu_), IsOk());
  ASSERT_TRUE(UpdateUntil([&] { return HasEndedAs(ResetState::kDone); }));
  EXPECT_EQ(root_.Read("calls"), "-pm0\n--gpu-reset\n-pm1\n");
}

TEST_F(MaintenanceThreadsTest, ADryRun) {
  std::optional<ResetPlan> plan;
  maintenance_.Plan(in_, gpu_, [&](const ResetPlan& made) { plan = made; });
  ASSERT_TRUE(UpdateUntil([&] { return plan.has_value(); }));
  EXPECT_THAT(plan->steps, testing::Contains("turn persistence mode off"));
  EXPECT_EQ(root_.Read("calls"), "");
}

TEST_F(MaintenanceThreadsTest, TheCleanupAfterAKilledReset) {
  root_.Write("mode", "Disabled\n");
  root_.Write("plugins/.ndp-maintenance-v1/resets.json",
              R"({"version": 1, "bootId": "one", "gpus": {"GPU-0":
                  {"id": "a", "state": "running", "restorePersistence": true}}})");
  ASSERT_TRUE(UpdateUntil([&] { return HasEndedAs(ResetState::kFailed); }));
  EXPECT_EQ(root_.Read("calls"), "-pm1\n");
}

}  // namespace
}  // namespace ndp::maintenance
