// A GpuMonitor with a fake driver and two GPUs, for gpu_monitor_test.cc and
// gpu_monitor_driver_test.cc.
#pragma once

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "health/gpu_monitor.h"
#include "health/health_files.h"
#include "testing/fake_driver.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::health {

using namespace std::chrono_literals;

inline constexpr const char* kA = "0000:01:00.0";
inline constexpr const char* kB = "0000:02:00.0";

// The settings make all times short.
class GpuMonitorTest : public testing::Test {
 protected:
  void SetUp() override {
    auto loop = os::EventLoop::Create();
    ASSERT_THAT(loop, IsOk());
    loop_ = std::move(*loop);
    ticks_ = loop_->Every(1ms, [] {});
    directories_.emplace(*loop_);
    dir_.Write("proc/sys/kernel/random/boot_id", "boot-1\n");
    std::filesystem::create_directories(dir_ / "sys/module/nvidia");
    settings_.state_file = dir_ / "state";
    settings_.recovery = {.hold_off = 30ms, .probes = 3, .probe_interval = 5ms};
    settings_.polling.interval = 10ms;
    settings_.grace = 40ms;
    machine_.AddGpu("GPU-a", kA);
    machine_.AddGpu("GPU-b", kB);
    worker_.emplace(*loop_, clock_, nvml::QueryWorker::Options{.watchdog = 1h, .patience = 5ms},
                    [this](const std::string& key, bool aside) {
                      if (monitor_) monitor_->OnSetAside(key, aside);
                    });
  }
  void TearDown() override {
    machine_.Edit(kA, [](auto& gpu) { gpu.hang = false; });
    machine_.LetTimeGo();
  }

  // Like Machine.
  void Make() {
    const os::PartContext context{*loop_, clock_, *directories_, metrics_, [this] {
                                    if (!update_) update_ = loop_->After({}, [this] { Update(); });
                                  }};
    fences_.emplace(context);
    files_.emplace(
        context, store::PlaceOf(dir_.path(), dir_.path()), settings_, *fences_,
        [this] { return monitor_->Memory(); },
        [this](const HealthMemory& stored) { monitor_->OnStored(stored); });
    monitor_.emplace(GpuMonitor::Deps{*loop_, clock_, *worker_, host_, metrics_, host_}, settings_,
                     files_->saved(),
                     GpuMonitor::Callbacks{
                         .changed =
                             [this, changed = context.changed] {
                               changed();
                               files_->SaveSoon();
                             },
                         .refresh = [this](const std::string& why) { refreshes_.push_back(why); },
                         .answered = [] {},
                         .links_counted = [](const std::string&, unsigned) {}},
                     GpuMonitor::Timing{.event_slice = event_slice_,
                                        .second_action_read = 20ms,
                                        .first_poll = 200ms,
                                        .first_backoff = 20ms,
                                        .longest_backoff = 100ms,
                                        .refresh_pause = 20ms});
  }
  // Only for tests of calls that hang: on a busy machine, any call may take this long.
  void ShortenWatchdog() { worker_->set_watchdog(250ms); }
  // Like App::Update.
  void Update() {
    update_.Cancel();
    conditions_.Report(
        ConditionSource::kFence,
        fences_->conditions([this](const std::string& uuid) { return monitor_->Has(uuid); }));
    monitor_->Report(conditions_, files_->conditions(std::nullopt), {});
    if (const std::string now = Summary(); now != summaries_.back()) summaries_.push_back(now);
  }
  // Like Machine after a scan.
  void Scan() {
    inventory::MachineState found;
    const auto count = driver_->DeviceCount();
    ASSERT_TRUE(count);
    for (unsigned i = 0; i < *count; ++i) {
      if (auto gpu = driver_->ReadGpu(i)) {
        inventory::Gpu& added = found.gpus.emplace_back(inventory::Gpu{*gpu});
        for (const nvml::MigDevice& mig : gpu->mig_devices)
          added.mig.push_back(inventory::MigDevice{mig});
      } else {
        found.unreadable.push_back({.index = i, .reason = gpu.error().Message()});
      }
    }
    monitor_->OnScan(found, driver_);
    Update();
  }
  void Start() {
    Make();
    OpenDriver();
    Scan();
    ASSERT_TRUE(Until([&] { return machine_.registered(kB) || !watches_; }));
  }
  void OpenDriver() {
    auto driver = machine_.Open();
    ASSERT_THAT(driver, IsOk());
    driver_ = *std::move(driver);
  }
  bool Until(const std::function<bool()>& condition) { return RunUntil(*loop_, condition, 20s); }
  // What makes the GPU, or one of its MIG devices, Unhealthy; null if it is Healthy.
  const Condition* Why(const std::string& uuid, std::optional<unsigned> gpu_instance = {}) const {
    return conditions_.Blocking({.gpu = uuid, .gpu_instance = gpu_instance});
  }
  bool Healthy(const std::string& uuid) const { return Why(uuid) == nullptr; }
  std::string ReasonOf(const std::string& uuid) const {
    return Healthy(uuid) ? "" : Why(uuid)->reason.name();
  }
  // All conditions of one reason.
  std::vector<Condition> Found(const std::string& reason) const {
    std::vector<Condition> found;
    for (const auto& [source, conditions] : conditions_.all()) {
      for (const Condition& each : conditions) {
        if (each.reason.name() == reason) found.push_back(each);
      }
    }
    return found;
  }
  // Which GPUs are Unhealthy, and why.
  std::string Summary() const { return ReasonOf("GPU-a") + "/" + ReasonOf("GPU-b"); }
  bool UntilHealthy(const std::string& uuid) {
    return Until([&] { return Healthy(uuid); });
  }
  bool UntilUnhealthy(const std::string& uuid) {
    return Until([&] { return !Healthy(uuid); });
  }
  // Before a test makes another monitor, which reads the file.
  bool UntilSaved() {
    return Until([&] { return std::filesystem::exists(settings_.state_file); });
  }
  // To see that something does not change.
  void Pass(Duration span) {
    bool over = false;
    const auto timer = loop_->After(span, [&] { over = true; });
    ASSERT_TRUE(Until([&] { return over; }));
  }

  TempDir dir_;
  os::HostFs host_{dir_.path()};
  SystemClock clock_;
  metrics::Registry metrics_;
  config::Health settings_;
  FakeMachine machine_;
  std::unique_ptr<os::EventLoop> loop_;
  os::EventLoop::Handle ticks_;
  bool watches_ = true;
  std::chrono::milliseconds event_slice_ = 10ms;
  Conditions conditions_{clock_};
  std::vector<std::string> summaries_ = {"/"};  // all changes, in order
  os::EventLoop::Handle update_;
  std::vector<std::string> refreshes_;
  std::shared_ptr<nvml::Driver> driver_;
  std::optional<nvml::QueryWorker> worker_;
  std::optional<os::DirectoryWatcher> directories_;
  std::optional<Fences> fences_;
  std::optional<HealthFiles> files_;
  std::optional<GpuMonitor> monitor_;
};

}  // namespace ndp::health
