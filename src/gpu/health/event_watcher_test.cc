#include "health/event_watcher.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "testing/fake_driver.h"
#include "testing/manual_clock.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"

namespace ndp::health {
namespace {
using namespace std::chrono_literals;
using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;

constexpr const char* kFirst = "0000:01:00.0";
constexpr const char* kSecond = "0000:02:00.0";

class EventWatcherTest : public testing::Test {
 protected:
  void SetUp() override {
    auto loop = os::EventLoop::Create();
    ASSERT_THAT(loop, IsOk());
    loop_ = std::move(*loop);
    machine_.AddGpu("GPU-a", kFirst);
    machine_.AddGpu("GPU-b", kSecond);
    watcher_.emplace(*loop_, clock_,
                     EventWatcher::Callbacks{
                         .events =
                             [this](const std::vector<EventCount>& events, std::uint64_t) {
                               for (const EventCount& e : events) xids_.push_back(e.event.data);
                             },
                         .registered =
                             [this](const auto& missing) {
                               ++registered_;
                               missing_ = missing;
                             },
                         .failed = [this](const nvml::Failure& f) { failed_.push_back(f.status); }},
                     10ms);
  }
  void Start(std::vector<std::string> gpus) {
    auto driver = machine_.Open();
    ASSERT_THAT(driver, IsOk());
    const int before = registered_;
    watcher_->Start(*std::move(driver), std::move(gpus), nvml::kEventXid);
    ASSERT_TRUE(Until([&] { return registered_ > before; }));
  }
  bool Until(const std::function<bool()>& condition) { return RunUntil(*loop_, condition); }

  ManualClock clock_;
  FakeMachine machine_;
  std::unique_ptr<os::EventLoop> loop_;
  std::vector<std::uint64_t> xids_;
  std::vector<int> failed_;
  int registered_ = 0;
  std::map<std::string, nvml::Failure> missing_;
  std::optional<EventWatcher> watcher_;
};

TEST_F(EventWatcherTest, BringsEventsToTheLoop) {
  Start({kFirst, kSecond});
  EXPECT_THAT(missing_, IsEmpty());
  machine_.RaiseXid(kFirst, 79);
  machine_.RaiseXid(kSecond, 31);
  EXPECT_TRUE(Until([&] { return xids_.size() == 2; }));
  EXPECT_THAT(xids_, ElementsAre(79, 31));
}

// The clock stands still. An event that has to wait needs a second turn of the loop.
TEST_F(EventWatcherTest, OnlyTheEventsOfAStormWait) {
  Start({kFirst});
  const auto comes_at_once = [&] {
    xids_.clear();
    machine_.RaiseXid(kFirst, 79);
    loop_->RunOnce();
    return !xids_.empty();
  };
  int at_once = 0;
  while (at_once < 100 && comes_at_once()) ++at_once;
  EXPECT_GE(at_once, 16) << "one for each GPU of the largest machine";
  EXPECT_LT(at_once, 100);
  EXPECT_TRUE(Until([&] { return !xids_.empty(); }));

  clock_.Advance(1s);
  EXPECT_TRUE(comes_at_once());
}

TEST_F(EventWatcherTest, WaitsThatReturnEarlyAreFollowedByAPause) {
  machine_.SetEarlyWaits(true);
  Start({kFirst});
  const int before = machine_.calls("Wait");
  bool over = false;
  const auto timer = loop_->After(200ms, [&] { over = true; });
  EXPECT_TRUE(Until([&] { return over; }));
  EXPECT_LT(machine_.calls("Wait") - before, 1000) << "100 with pauses of 2 ms, 100,000 without";
  machine_.RaiseXid(kFirst, 79);
  EXPECT_TRUE(Until([&] { return !xids_.empty(); }));
}

// A session that is refreshed closes when the slice ends; a GPU may fail in that time.
TEST_F(EventWatcherTest, EventsStillComeUntilAStoppedThreadHasEnded) {
  Start({kFirst, kSecond});
  for (const std::uint64_t xid : {79, 48, 31}) machine_.RaiseXid(kFirst, xid);
  watcher_->Stop();
  EXPECT_TRUE(Until([&] { return xids_.size() == 3; }));
  EXPECT_THAT(xids_, ElementsAre(79, 48, 31));
  EXPECT_TRUE(Until([&] { return machine_.open_sessions() == 0; }));
  EXPECT_THAT(failed_, IsEmpty());
}

TEST_F(EventWatcherTest, ReportsGpusThatCannotBeWatched) {
  machine_.Edit(kSecond, [](auto& gpu) { gpu.register_status = nvml::kNotSupported; });
  Start({kFirst, kSecond});
  ASSERT_THAT(missing_, SizeIs(1));
  EXPECT_TRUE(missing_.at(kSecond).unsupported());
  machine_.RaiseXid(kFirst, 79);
  EXPECT_TRUE(Until([&] { return xids_.size() == 1; }));
}

TEST_F(EventWatcherTest, WithoutGpusItDoesNotWait) {
  machine_.Edit(kFirst, [](auto& gpu) { gpu.register_status = nvml::kNotSupported; });
  Start({kFirst});
  EXPECT_TRUE(Until([&] { return true; }));
  EXPECT_EQ(machine_.calls("Wait"), 0);
}

TEST_F(EventWatcherTest, AFailedWaitEndsItInsteadOfSpinning) {
  Start({kFirst, kSecond});
  machine_.Edit(kFirst, [](auto& gpu) { gpu.status = nvml::kGpuIsLost; });
  EXPECT_TRUE(Until([&] { return !failed_.empty(); }));
  EXPECT_THAT(failed_, ElementsAre(nvml::kGpuIsLost));
  const int waits = machine_.calls("Wait");
  bool later = false;
  const auto timer = loop_->After(50ms, [&] { later = true; });
  EXPECT_TRUE(Until([&] { return later; }));
  EXPECT_EQ(machine_.calls("Wait"), waits);
  EXPECT_EQ(machine_.open_sessions(), 0);
}

TEST_F(EventWatcherTest, ASetThatCannotBeMadeIsAFailure) {
  auto driver = machine_.Open();
  ASSERT_THAT(driver, IsOk());
  machine_.SetSessionStatus(nvml::kUninitialized);
  watcher_->Start(*std::move(driver), {kFirst}, nvml::kEventXid);
  EXPECT_TRUE(Until([&] { return !failed_.empty(); }));
  EXPECT_THAT(failed_, ElementsAre(nvml::kUninitialized));
}

TEST_F(EventWatcherTest, AStoppedThreadDropsTheDriverWithinASlice) {
  Start({kFirst});
  EXPECT_EQ(machine_.open_sessions(), 1);
  watcher_->Stop();
  const auto poll = loop_->Every(1ms, [] {});
  EXPECT_TRUE(Until([&] { return machine_.open_sessions() == 0; }));
  EXPECT_EQ(machine_.open_event_sets(), 0);
}

TEST_F(EventWatcherTest, NoEventsComeAfterTheDestructor) {
  Start({kFirst});
  watcher_.reset();
  machine_.RaiseXid(kFirst, 79);
  const auto poll = loop_->Every(1ms, [] {});
  EXPECT_TRUE(Until([&] { return machine_.open_sessions() == 0; }));
  EXPECT_THAT(xids_, IsEmpty());
}

TEST_F(EventWatcherTest, ANewSetTakesOverWithoutAGap) {
  Start({kFirst});
  Start({kFirst, kSecond});
  machine_.RaiseXid(kSecond, 48);
  EXPECT_TRUE(Until([&] { return !xids_.empty(); }));
  const auto poll = loop_->Every(1ms, [] {});
  EXPECT_TRUE(Until([&] { return machine_.open_event_sets() == 1; }));
  EXPECT_THAT(failed_, IsEmpty());
}

nvml::Event Xid(std::uint64_t xid, std::optional<unsigned> gi = {}) {
  return {.type = nvml::kEventXid, .data = xid, .pci_bus_id = "0000:01:00.0", .gpu_instance = gi};
}

TEST(EventBatchTest, OnlyTheFirstEventWakesTheLoop) {
  EventBatch batch;
  EXPECT_TRUE(batch.Add(Xid(79)));
  EXPECT_FALSE(batch.Add(Xid(79)));
  EXPECT_FALSE(batch.Add(Xid(31)));
  batch.Take();
  EXPECT_TRUE(batch.Add(Xid(79)));
}

TEST(EventBatchTest, EqualEventsAreCountedOthersKeepTheirOrder) {
  EventBatch batch;
  for (int i = 0; i < 10'000; ++i) batch.Add(Xid(31));
  batch.Add(Xid(79));
  batch.Add(Xid(31, 2));
  batch.Add(Xid(31));
  const auto events = batch.Take();
  ASSERT_THAT(events, SizeIs(3));
  EXPECT_EQ(events[0].count, 10'001U);
  EXPECT_EQ(events[1].event.data, 79U);
  EXPECT_EQ(events[2].event.gpu_instance, 2U);
  EXPECT_THAT(batch.Take(), IsEmpty());
}

TEST(EventBatchTest, AStormOfDifferentEventsStaysSmall) {
  EventBatch batch;
  for (std::uint64_t i = 0; i < 3000; ++i) batch.Add(Xid(i));
  EXPECT_THAT(batch.Take(), SizeIs(1024));
  EXPECT_EQ(batch.dropped(), 3000U - 1024U);
}

TEST(BackOffTest, WaitsThatFailAtOnceAreFewerThanFiveASecondAndSoonOneAMinute) {
  ManualClock clock;
  BackOff back_off(1s, 60s);
  std::vector<MonoTime> waits;
  const MonoTime end = clock.Now() + 1h;
  while (clock.Now() < end) {
    back_off.Started(clock.Now());
    waits.push_back(clock.Now());
    clock.Advance(back_off.Failed(clock.Now()));
  }
  for (std::size_t i = 1; i < waits.size(); ++i) EXPECT_GE(waits[i] - waits[i - 1], 1s);
  // At 0, 1, 3, 7, 15, 31 and 63 s, then one a minute.
  EXPECT_EQ(waits.size(), 7U + 58U);
}

TEST(BackOffTest, IsShortAgainAfterAGoodWait) {
  ManualClock clock;
  BackOff back_off(1s, 60s);
  back_off.Started(clock.Now());
  EXPECT_EQ(back_off.Failed(clock.Now()), 1s);
  EXPECT_TRUE(back_off.first());
  EXPECT_EQ(back_off.Failed(clock.Now()), 2s);
  EXPECT_FALSE(back_off.first());
  back_off.Started(clock.Now());
  clock.Advance(1min);
  EXPECT_EQ(back_off.Failed(clock.Now()), 4s) << "a minute is not more than a minute";
  back_off.Started(clock.Now());
  clock.Advance(1min + 1s);
  EXPECT_EQ(back_off.Failed(clock.Now()), 1s);
}

}  // namespace
}  // namespace ndp::health
