#include "driver/driver_session.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <list>
#include <map>
#include <random>
#include <set>

#include "testing/fake_driver.h"
#include "testing/manual_clock.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::driver {
namespace {
using namespace std::chrono_literals;
using ::testing::Each;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

// Driver calls that return when the test says so, on the test's own thread.
class ManualQueries final : public nvml::Queries {
 public:
  std::function<void(const std::string& key, bool set_aside)> on_set_aside;

  bool Run(std::string key, Query query) override {
    if (hung_.contains(key)) return false;
    queue_.push_back({std::move(key), std::move(query)});
    return true;
  }
  bool set_aside(const std::string& key) const override { return hung_.contains(key); }

  std::size_t waiting() const { return queue_.size(); }
  bool waiting(const std::string& key) const {
    return std::ranges::find(queue_, key, &Call::key) != queue_.end();
  }
  // The first waiting call of a key returns.
  void Finish(const std::string& key) {
    const auto at = std::ranges::find(queue_, key, &Call::key);
    ASSERT_NE(at, queue_.end()) << key;
    Call call = std::move(*at);
    queue_.erase(at);
    Done done = call.query();
    call.query = nullptr;
    done();
  }
  void FinishAll() {
    while (!queue_.empty()) Finish(queue_.front().key);
  }
  // Keys of waiting calls, oldest first.
  std::vector<std::string> keys() const {
    std::vector<std::string> keys;
    for (const Call& call : queue_) keys.push_back(call.key);
    return keys;
  }
  // The watchdog gives up the first call of a key. Later ones of the key are dropped.
  void Hang(const std::string& key) {
    const auto at = std::ranges::find(queue_, key, &Call::key);
    hung_.emplace(key, std::move(at->query));
    std::erase_if(queue_, [&](const Call& call) { return call.key == key; });
    on_set_aside(key, true);
  }
  // A call that hung returns. Its result is dropped.
  void ReturnAll() {
    while (!hung_.empty()) {
      const std::string key = hung_.begin()->first;
      (void)hung_.begin()->second();
      hung_.erase(hung_.begin());
      on_set_aside(key, false);
    }
  }

 private:
  struct Call {
    std::string key;
    Query query;
  };
  std::list<Call> queue_;
  std::map<std::string, Query> hung_;
};

// A session with four GPUs, and a user of it.
class SessionOnFakeClock {
 public:
  SessionOnFakeClock() {
    for (int i = 0; i < 4; ++i) {
      machine_.AddGpu(fmt::format("GPU-{}", i), fmt::format("0000:0{}:00.0", i));
    }
    auto loop = os::EventLoop::Create();
    loop_ = std::move(*loop);  // never runs: the test calls Step
    queries_.on_set_aside = [this](const std::string& key, bool set_aside) {
      session_->OnSetAside(key, set_aside);
    };
    session_.emplace(DriverSession::Deps{.loop = *loop_,
                                         .clock = clock_,
                                         .loader = loader_,
                                         .worker = queries_,
                                         .host = host_,
                                         .devices = host_},
                     DriverSession::Times(),
                     DriverSession::Events{
                         .scanned =
                             [this](const auto& driver, const inventory::MachineState& found) {
                               user_ = driver;
                               counts_.push_back(found.gpus.size());
                             },
                         .indices_invalid = [] {},
                         .failed = [this](const Error& why) { failures_.push_back(why.message()); },
                         .closing =
                             [this] {
                               leaving_ = std::exchange(user_, nullptr);
                               counts_.clear();
                             },
                         .links = [](const auto&) {}});
  }
  void Pass(Duration time) {
    clock_.Advance(time);
    session_->Step();
  }
  // All calls return for 30 s, so that every retry has had its turn.
  void Settle() {
    for (int second = 0; second < 30; ++second) {
      leaving_.reset();
      queries_.FinishAll();
      Pass(1s);
    }
    queries_.FinishAll();
  }

  TempDir dir_;
  os::HostFs host_{dir_.path()};
  ManualClock clock_;
  FakeMachine machine_;
  PlatformLoader loader_{machine_, {.driver_root = dir_.path(), .host_root = dir_.path()}};
  ManualQueries queries_;
  std::unique_ptr<os::EventLoop> loop_;
  std::shared_ptr<nvml::Driver> user_;     // as health holds it
  std::shared_ptr<nvml::Driver> leaving_;  // as a wait for events holds it for some seconds more
  std::vector<std::size_t> counts_;        // of GPUs, one for each scan of this session
  std::vector<std::string> failures_;
  std::optional<DriverSession> session_;
};

class DriverSessionTest : public testing::Test, protected SessionOnFakeClock {};

TEST_F(DriverSessionTest, AGpuThatComesWhileTheSessionOpensCausesANewSession) {
  session_->Start();
  dir_.Write("proc/driver/nvidia/gpus/0000:04:00.0/information", "");
  queries_.FinishAll();
  session_->OnDeviceNodes();
  EXPECT_FALSE(session_->open());
  Settle();
  session_->OnDeviceNodes();
  EXPECT_TRUE(session_->open());
}

TEST_F(DriverSessionTest, ResumedWhileItStillClosesItOpensAgain) {
  session_->Start();
  Settle();
  session_->Refresh("SIGHUP");
  session_->Release({}, [](const Status&) {});
  session_->Resume();
  Settle();
  EXPECT_TRUE(session_->open());
}

TEST_F(DriverSessionTest, ADriverThatGoesDuringAScanLeavesNoGpuUnreadable) {
  for (const int status : {nvml::kUninitialized, nvml::kDriverNotLoaded}) {
    machine_.SetSessionStatus(nvml::kSuccess);
    Settle();
    failures_.clear();
    session_->Rescan("test");
    queries_.Finish("driver");
    queries_.Finish("0000:00:00.0");
    machine_.SetSessionStatus(status);
    while (queries_.waiting() > 0) {
      queries_.Finish(queries_.keys().front());
      EXPECT_THAT(counts_, Each(4));
    }
    EXPECT_THAT(failures_, testing::Contains(HasSubstr("count GPUs")));
  }
}

TEST_F(DriverSessionTest, AGpuThatAloneSaysThatTheDriverIsGoneCostsNoOtherGpu) {
  machine_.Edit("0000:01:00.0", [](auto& gpu) { gpu.status = nvml::kDriverNotLoaded; });
  session_->Start();
  queries_.FinishAll();
  EXPECT_THAT(counts_, ElementsAre(3));
  EXPECT_THAT(failures_, ElementsAre());
}

// With persistence mode off a driver initialises one GPU after the other.
TEST_F(DriverSessionTest, TheFirstScanWaitsForSlowGpusThatAnswerInTurn) {
  session_->Start();
  queries_.Finish("driver");
  queries_.Finish("driver");
  for (int i = 0; i < 4; ++i) {
    EXPECT_THAT(counts_, ElementsAre()) << i;
    Pass(8s);
    queries_.Finish(fmt::format("#{}", i));
  }
  EXPECT_THAT(counts_, ElementsAre(4));
}

TEST_F(DriverSessionTest, TheFirstScanEndsIfNoGpuAnswersForTenSeconds) {
  session_->Start();
  queries_.Finish("driver");
  queries_.Finish("driver");
  Pass(9s);
  queries_.Finish("#2");
  Pass(9s);
  EXPECT_THAT(counts_, ElementsAre());
  Pass(1s);
  EXPECT_THAT(counts_, ElementsAre(1));
  queries_.Finish("#0");
  EXPECT_THAT(counts_, ElementsAre(1, 2)) << "a late answer";
}

TEST_F(DriverSessionTest, TheFirstScanNeverWaitsLongerThanTheWatchdog) {
  session_->set_times({.watchdog = 15s});
  queries_.Finish("driver");
  queries_.Finish("driver");
  Pass(9s);
  queries_.Finish("#0");
  Pass(6s);
  EXPECT_THAT(counts_, ElementsAre(1));
}

TEST_F(DriverSessionTest, BesideAMissingGpuPendingOnesKeepTheirIdentity) {
  Settle();
  machine_.RemoveGpu("0000:01:00.0");
  Settle();
  counts_.clear();
  session_->Rescan("test");
  queries_.Finish("driver");
  EXPECT_THAT(queries_.keys(), ElementsAre("0000:00:00.0", "0000:02:00.0", "0000:03:00.0"));
  Pass(2s);
  EXPECT_TRUE(session_->scan_runs());
  queries_.FinishAll();
  EXPECT_FALSE(session_->scan_runs());
  EXPECT_THAT(counts_, ElementsAre(3, 3, 3, 3));
}

TEST_F(DriverSessionTest, AnAnswerCountsEvenIfTheNextScanHasBegun) {
  session_->Start();
  queries_.Finish("driver");
  queries_.Finish("driver");
  Pass(30s);
  queries_.Finish("driver");
  queries_.Finish("#0");
  Pass(10s);
  EXPECT_THAT(counts_, ElementsAre(0, 1));
}

TEST_F(DriverSessionTest, AGpuWhoseFirstAnswerOutlastsTheWatchdogIsReadAgainAtOnce) {
  session_->Start();
  queries_.Finish("driver");
  queries_.Finish("driver");
  queries_.Hang("#1");
  Settle();
  queries_.ReturnAll();
  EXPECT_TRUE(session_->scan_runs());
  queries_.FinishAll();
  EXPECT_EQ(counts_.back(), 4U);
}

TEST_F(DriverSessionTest, WithoutADriverTheReasonStaysTheSame) {
  machine_.SetInitError(Error(Code::kNotFound, "no libnvidia-ml.so.1"));
  session_->Start();
  for (int i = 0; i < 5; ++i) Settle();
  EXPECT_FALSE(failures_.empty());
  EXPECT_THAT(failures_, Each(HasSubstr("no libnvidia-ml.so.1")));
}

TEST_F(DriverSessionTest, ADriverThatIsSilentIsReportedAndOpenedAgain) {
  session_->Start();
  Settle();
  const auto first = session_->last_answer();
  Pass(59s);
  EXPECT_THAT(failures_, ElementsAre());
  Pass(10s);
  EXPECT_THAT(failures_, ElementsAre(HasSubstr("has not answered since")));
  EXPECT_FALSE(session_->open());
  Settle();
  EXPECT_TRUE(session_->open());
  EXPECT_GT(session_->last_answer(), first);
}

TEST_F(DriverSessionTest, AReleaseFailsIfAnOldSessionIsStillOpen) {
  session_->Start();
  Settle();
  auto hanging_call = user_;
  session_->Refresh("test");
  Settle();
  ASSERT_TRUE(session_->open());
  Status released;
  session_->Release({}, [&released](const Status& status) { released = status; });
  Settle();
  EXPECT_THAT(released, IsError(Code::kDeadlineExceeded));
  EXPECT_FALSE(session_->closed());
  hanging_call.reset();
  EXPECT_TRUE(session_->closed());
}

TEST_F(DriverSessionTest, AReleaseFailsWhileOpeningTheDriverHangs) {
  session_->Start();
  queries_.Hang("driver");
  Status released;
  session_->Release({}, [&released](const Status& status) { released = status; });
  Settle();
  EXPECT_THAT(released, IsError(Code::kDeadlineExceeded));
  queries_.ReturnAll();
  EXPECT_TRUE(session_->closed());
}

TEST_F(DriverSessionTest, ASessionThatOpensAfterTheWatchdogCounts) {
  session_->Start();
  queries_.Hang("driver");
  Settle();
  EXPECT_TRUE(session_->opens_late());
  queries_.ReturnAll();
  queries_.FinishAll();
  EXPECT_TRUE(session_->scanned());
  EXPECT_EQ(machine_.calls("Open"), 1);
}

TEST_F(DriverSessionTest, AReleaseDuringARefreshWaitsForASlowDriver) {
  session_->Start();
  Settle();
  session_->Refresh("test");
  Pass(6s);
  Status released = Error(Code::kInternal, "no answer");
  session_->Release({}, [&released](const Status& status) { released = status; });
  Pass(20s);
  Settle();
  EXPECT_THAT(released, IsOk());
}

TEST_F(DriverSessionTest, AReleasedDriverIsNotSilent) {
  session_->Start();
  Settle();
  session_->Release({}, [](const Status&) {});
  for (int i = 0; i < 10; ++i) Pass(1h);
  EXPECT_THAT(failures_, ElementsAre());
  EXPECT_EQ(machine_.open_sessions(), 1) << "the worker has not closed it yet";
  EXPECT_FALSE(session_->closed());
  Settle();
  EXPECT_TRUE(session_->closed());
  EXPECT_EQ(machine_.open_sessions(), 0);
}

class RandomRun : SessionOnFakeClock {
 public:
  explicit RandomRun(unsigned seed) : random_(seed) {}
  void Check();

 private:
  unsigned Random(unsigned below) { return random_() % below; }
  std::string Do() {
    switch (Random(14)) {
      case 0:
      case 1:
      case 2: {
        const Duration time = std::chrono::milliseconds(1 << Random(16));
        Pass(time);
        return fmt::format("{} ms pass", time / 1ms);
      }
      case 3:
      case 4:
      case 5: {
        if (queries_.waiting() == 0) return "";
        const std::string key = queries_.keys()[Random(queries_.waiting())];
        queries_.Finish(key);
        return "returns: " + key;
      }
      case 6: {
        if (queries_.waiting() == 0) return "";
        const std::string key = queries_.keys()[Random(queries_.waiting())];
        queries_.Hang(key);
        return "hangs: " + key;
      }
      case 7:
        queries_.ReturnAll();
        return "hanging calls return";
      case 8:
        session_->Refresh("test");
        return "refresh";
      case 9:
        session_->Release({}, [](const Status&) {});
        return "release";
      case 10:
        session_->Resume();
        return "resume";
      case 11:
        dir_.Write("proc/driver/nvidia/version", std::to_string(Random(3)));
        session_->OnDeviceNodes();
        return "device nodes change";
      case 12: {
        const bool fails = Random(2) == 0;
        machine_.SetInitError(fails ? std::optional(Error(Code::kUnavailable, "x")) : std::nullopt);
        return fails ? "init fails" : "init works";
      }
      default: {
        const int status = Random(2) == 0 ? nvml::kUninitialized : nvml::kSuccess;
        machine_.SetSessionStatus(status);
        return fmt::format("calls answer {}", status);
      }
    }
  }

  std::mt19937 random_;
};

void RandomRun::Check() {
  std::string steps;
  session_->Start();
  for (int i = 0; i < 60; ++i) {
    if (const std::string step = Do(); !step.empty()) steps += "\n" + step;
  }
  SCOPED_TRACE("steps:" + steps);
  machine_.SetInitError(std::nullopt);
  machine_.SetSessionStatus(nvml::kSuccess);
  queries_.ReturnAll();
  Settle();
  EXPECT_EQ(session_->open(), !session_->released());
  EXPECT_EQ(session_->closed(), session_->released());
  EXPECT_EQ(machine_.open_sessions(), session_->released() ? 0 : 1);
  session_->Resume();
  Settle();
  EXPECT_TRUE(session_->open());
  ASSERT_FALSE(counts_.empty()) << "nothing was scanned in this session";
  EXPECT_EQ(counts_.back(), 4U);
}

// After any sequence of events, if the driver works again, the session is open, unless it is
// released.
TEST(DriverSessionModelTest, EndsOpenUnlessReleased) {
  for (unsigned seed = 0; seed < 150 && !testing::Test::HasFailure(); ++seed) {
    SCOPED_TRACE(fmt::format("seed {}", seed));
    RandomRun(seed).Check();
  }
}

}  // namespace
}  // namespace ndp::driver
