#include "health/logged_xids.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <fstream>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::health {
namespace {
using namespace std::chrono_literals;

class LoggedXidsTest : public testing::Test {
 protected:
  static constexpr const char* kWatched = "0000:01:00.0";

  LoggedXidsTest() { xids_.Read(file_); }

  void Log(std::string_view text, int bus = 1) {
    clock_.Advance(1s);
    std::ofstream(file_, std::ios::app)
        << fmt::format("4,{0},{0},-;NVRM: Xid (PCI:0000:{1:02}:00): {2}\n",
                       clock_.Now().time_since_epoch() / 1us, bus, text);
    xids_.Read(file_);
  }
  // The count that remains of an event.
  std::uint64_t Hear(std::uint64_t xid) {
    const nvml::Event event{.type = nvml::kEventXid, .data = xid, .pci_bus_id = kWatched};
    return xids_.Deduplicate({.event = event, .count = 1}).count;
  }
  static std::string Text(const std::vector<LoggedXid>& xids) {
    std::string text;
    for (const LoggedXid& each : xids)
      text += fmt::format("{}x{} ", each.event.count, each.event.event.data);
    return text;
  }

  TempDir dir_;
  const std::filesystem::path file_ = dir_.Write("kmsg", "");
  ManualClock clock_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  std::string reported_;
  LoggedXids xids_{*loop_,
                   clock_,
                   {},
                   {.is_watched = [](const std::string& gpu) { return gpu == kWatched; },
                    .changed = [this](const auto& xids) { reported_ += Text(xids); }}};
};

TEST_F(LoggedXidsTest, AnEventAndARecordWithinAMinuteAreOneError) {
  xids_.SetSessionOpen(true);
  Hear(62);
  clock_.Advance(20s);
  Hear(48);
  Hear(94);
  clock_.Advance(45s);
  Log("79, a", /*bus=*/2);
  Log("95, a", /*bus=*/2);
  for (const char* text : {"48, a", "94, Contained: RST: No, D-RST: Yes", "62, a", "95, a"})
    Log(text);
  ASSERT_TRUE(RunUntil(*loop_, [&] { return reported_.contains("x95"); }, 60s));
  EXPECT_EQ(reported_, "0x94 1x62 1x95 ") << "only the record of XID 94 asks for the reset";
  EXPECT_TRUE(xids_.Has("0000:02:00.0", 79)) << "it explains why that GPU is not watched";
  EXPECT_EQ(Text(xids_.TakeEarlier("0000:02:00.0", {})), "1x79 1x95 ") << "once it is watched";
  EXPECT_EQ(Hear(95), 0U);
  EXPECT_EQ(Hear(95), 1U);
  clock_.Advance(61s);
  EXPECT_EQ(Hear(62), 1U);
}

TEST_F(LoggedXidsTest, AResetEndsOnlyTheEarlierRecordsOfItsGpu) {
  Log("48, a");
  Log("48, a", /*bus=*/2);
  const MonoTime reset = clock_.Now();
  Log("95, a");
  xids_.Forget(kWatched, reset);
  EXPECT_EQ(Text(xids_.TakeEarlier(kWatched, {})), "1x95 ");
  EXPECT_EQ(Text(xids_.TakeEarlier("0000:02:00.0", {})), "1x48 ");
}

TEST_F(LoggedXidsTest, AReleaseThatDidNotReadTheLogHasDealtWithEarlierRecords) {
  Log("48, a");
  Log("95, a");
  EXPECT_EQ(Text(xids_.TakeEarlier(kWatched, clock_.Now() - 1ms)), "1x95 ");
  Log("62, a");
  EXPECT_EQ(Text(xids_.TakeEarlier(kWatched, clock_.Now() + 1s)), "1x62 ")
      << "once the log was read, only its position counts";
}

}  // namespace
}  // namespace ndp::health
