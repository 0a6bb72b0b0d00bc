#include "mps/daemon.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/text.h"
#include "os/event_loop.h"
#include "os/process.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::mps {
namespace {

using namespace std::chrono_literals;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::Not;

// As the control daemon, it only runs. As a front end, it answers with the contents of files.
constexpr char kScriptedControl[] = R"sh(#!/bin/sh
cd "${0%/*}" || exit
[ $# = 0 ] || { echo $$ >pid; exec sleep 3600; }
[ ! -e turns-away ] || { printf x >>turns-away; exit 0; }
[ -s pid ] && [ ! -e silent ] || { echo Cannot find MPS control daemon process; exit 1; }
commands=$(cat)
echo "$commands" >>commands
[ ! -e hangs-at-quit ] || [ "${commands%% *}" != quit ] || exec sleep 3600
case $commands in
  quit*) [ ! -e last-words ] || cat last-words >"/proc/$(cat pid)/fd/1"; kill "$(cat pid)" ;;
  *get_server_list*) cat servers ;;
  *set_*) echo 25.0 ;;
  *get_*) cat status; [ ! -e next-status ] || mv next-status status ;;
esac
)sh";

// A control daemon for two GPUs that is ready. Its server has the PID 7.
class MpsDaemonTest : public testing::Test {
 protected:
  void SetUp() override {
    const std::filesystem::path control = dir_.Write("control", kScriptedControl);
    std::filesystem::permissions(control, std::filesystem::perms::owner_all);
    dir_.Write("servers", "25.0\n7\n");
    ServerReports("ACTIVE\n");
    daemon_.set_programs({.control = control, .server = control});
    daemon_.Update(wanted_);
    ASSERT_TRUE(RunUntil(*loop_, [this] { return daemon_.ready(); }));
  }

  static Spec Serving(const std::vector<std::string>& uuids) {
    Spec spec{.resource = "nvidia.com/gpu", .percent = 25};
    for (const std::string& uuid : uuids) spec.gpus.push_back({.uuid = uuid});
    return spec;
  }
  // The server's state and the PIDs of its clients, one on each line.
  void ServerReports(const std::string& lines) { dir_.Write("status", "25.0\n25.0\n" + lines); }
  void WriteLog(const std::string& line) {
    std::ofstream(fmt::format("/proc/{}/fd/1", Trim(dir_.Read("pid"))))
        << "[2026-01-01 00:00:00.000 " << line << "\n";
  }
  // Checks twice, because the first check may have begun before the test's last change.
  void Poll(Duration later = {}) {
    clock_.Advance(later);
    for (int round = 0; round < 2 && daemon_.running(); ++round) {
      const int before = changes_;
      daemon_.Update(wanted_);
      ASSERT_TRUE(RunUntil(*loop_, [&] { return changes_ > before; }));
    }
  }
  std::string MessageOf(Reason::Id reason) const {
    const std::vector<Condition> all = daemon_.problems();
    const auto found = std::ranges::find(all, Reason(reason), &Condition::reason);
    return found == all.end() ? "" : found->message;
  }
  std::vector<std::string> HeldGpus() const {
    std::vector<std::string> uuids;
    for (const Condition& each : daemon_.held_gpus()) {
      if (each.blocks) uuids.push_back(each.target.gpu);
    }
    return uuids;
  }
  // The control daemon closes each connection, and time passes until that condition appears.
  void TurnAwayUntil(Reason::Id reason) {
    dir_.Write("turns-away", "");
    daemon_.Update(wanted_);
    ASSERT_TRUE(RunUntil(*loop_, [&] {
      clock_.Advance(10s);
      return !MessageOf(reason).empty();
    }));
  }
  void StartServerWithFile(bool exists) {
    if (exists) dir_.Write("shm/cuda.shm.0", "");
    WriteLog("Server 7] Created named shared memory region /cuda.shm.0");
    WriteLog("Control 1] NEW SERVER 7: Ready");
    Poll();
  }

  const TempDir dir_;
  const std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  ManualClock clock_;
  int changes_ = 0;
  int restarts_ = 0;
  std::optional<Spec> wanted_ = Serving({"GPU-a", "GPU-b"});
  Daemon daemon_{Serving({"GPU-a", "GPU-b"}),
                 {*loop_, clock_, dir_ / "resource", dir_ / "shm", [this] { ++changes_; },
                  [this] { ++restarts_; }},
                 {.check_interval = 1h, .longest_silence = 60s}};
};

TEST_F(MpsDaemonTest, ASilentDaemonGetsTheWholeTimeoutAfterItsLastClient) {
  const auto client = os::Spawn(*loop_, {.argv = {"sleep", "3600"}}, [](os::ExitStatus) {}).value();
  WriteLog(fmt::format("Control 1] NEW CLIENT {} from user 0: Server exists", client->pid()));
  dir_.Write("silent", "");
  Poll();
  Poll(1h);
  ASSERT_TRUE(daemon_.running()) << "its client would lose the GPU";
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("1 client"));

  client->Signal(SIGKILL);
  ASSERT_TRUE(RunUntil(*loop_, [&] { return !client->running(); }));
  Poll(59s);
  ASSERT_TRUE(daemon_.running());
  Poll(1s);
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("did not answer and was killed"));
}

TEST_F(MpsDaemonTest, ACrashAfterAFailedQuestionIsReportedWithItsSignal) {
  dir_.Write("silent", "");
  Poll();
  Poll(60s);
  ASSERT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("did not answer and was killed"));
  std::filesystem::remove(dir_ / "silent");
  dir_.Write("pid", "");
  ASSERT_TRUE(RunUntil(*loop_, [this] { return restarts_ > 0; }));
  daemon_.Update(wanted_);
  ASSERT_TRUE(RunUntil(*loop_, [this] { return daemon_.ready(); }));

  dir_.Write("silent", "");
  Poll();
  ASSERT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("does not answer"));

  ASSERT_EQ(kill(std::stoi(dir_.Read("pid")), SIGKILL), 0);
  ASSERT_TRUE(RunUntil(*loop_, [this] { return !daemon_.running(); }));
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("has exited (signal 9"));
}

TEST_F(MpsDaemonTest, AnAnswerRestartsTheTimeout) {
  for (int round = 0; round < 2; ++round) {
    dir_.Write("silent", "");
    Poll();
    Poll(59s);
    EXPECT_FALSE(daemon_.ready());
    std::filesystem::remove(dir_ / "silent");
    Poll();
    ASSERT_TRUE(daemon_.ready());
  }
}

TEST_F(MpsDaemonTest, ItIsNotKilledWhileTheControlProgramIsMissing) {
  daemon_.set_programs({});
  Poll();
  Poll(1h);
  EXPECT_TRUE(daemon_.running());
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("was removed"));
}

TEST_F(MpsDaemonTest, AnotherConnectedControlProgramIsOnlyAWarning) {
  WriteLog("Control 1] NEW UI");
  TurnAwayUntil(Reason::kMpsLimitsUnchecked);
  Poll(1h);
  EXPECT_TRUE(daemon_.ready());
  std::filesystem::remove(dir_ / "turns-away");
  Poll();
  EXPECT_EQ(MessageOf(Reason::kMpsLimitsUnchecked), "");
}

TEST_F(MpsDaemonTest, ClosingEveryConnectionWithoutThatReasonCountsAsSilence) {
  TurnAwayUntil(Reason::kMpsNotReady);
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("it closes the connection"));
}

TEST_F(MpsDaemonTest, AChangeOfGpusWaitsForAClientThatHasJustConnected) {
  dir_.Write("next-status", "25.0\n25.0\nACTIVE\n4711\n");
  daemon_.Update(wanted_);  // the answer to this check has no client yet
  wanted_ = Serving({"GPU-a"});
  Poll();
  ASSERT_TRUE(daemon_.ready());
  EXPECT_THAT(MessageOf(Reason::kMpsWaits), HasSubstr("1 client: 4711"));
  EXPECT_THAT(HeldGpus(), ElementsAre("GPU-b"));

  ServerReports("ACTIVE\n");
  daemon_.Update(wanted_);
  ASSERT_TRUE(RunUntil(*loop_, [this] { return restarts_ > 0; }));
  EXPECT_FALSE(daemon_.ready());
  EXPECT_THAT(HeldGpus(), IsEmpty());
}

TEST_F(MpsDaemonTest, ItTakesNoNewClientsAndHoldsAllGpusUntilItHasExited) {
  EXPECT_THAT(HeldGpus(), IsEmpty());
  ServerReports("ACTIVE\n4711\n");
  wanted_.reset();
  Poll();
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("will exit; it waits for 1 client"));
  EXPECT_THAT(HeldGpus(), ElementsAre("GPU-a", "GPU-b"));
  EXPECT_FALSE(daemon_.ended());

  ServerReports("ACTIVE\n");
  daemon_.Update(wanted_);
  ASSERT_TRUE(RunUntil(*loop_, [this] { return daemon_.ended(); }));
  EXPECT_EQ(restarts_, 0);
}

TEST_F(MpsDaemonTest, ItIsKilledIfItHangsAtItsEnd) {
  dir_.Write("hangs-at-quit", "");
  daemon_.set_times({.check_interval = 1h, .longest_silence = 500ms});
  daemon_.Update(std::nullopt);
  EXPECT_TRUE(RunUntil(*loop_, [this] { return daemon_.ended(); }, 60s));
}

TEST_F(MpsDaemonTest, OnlyAWrongLimitIsSetAgainAndReported) {
  const struct {
    const char* status;
    bool is_wrong;
  } rows[] = {{"25.0\n25.0\nACTIVE\n", false}, {"25.0\n50.0\nACTIVE\n", true}};
  for (const auto& row : rows) {
    dir_.Write("commands", "");
    dir_.Write("status", row.status);
    Poll();
    EXPECT_EQ(dir_.Read("commands").contains("set_"), row.is_wrong);
    EXPECT_EQ(MessageOf(Reason::kMpsLimitRefused).contains("instead of 25 %"), row.is_wrong);
  }
}

TEST_F(MpsDaemonTest, AServerWithoutItsSharedMemoryIsReplacedAfterItsClients) {
  ServerReports("ACTIVE\n4711\n");
  StartServerWithFile(true);
  std::filesystem::remove(dir_ / "shm/cuda.shm.0");
  Poll();
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("/dev/shm was deleted"));
  EXPECT_THAT(dir_.Read("commands"), Not(HasSubstr("shutdown_server")));
  ServerReports("ACTIVE\n");
  Poll();
  EXPECT_TRUE(
      RunUntil(*loop_, [this] { return dir_.Read("commands").contains("shutdown_server 7\n"); }));
}

TEST_F(MpsDaemonTest, TheSharedMemoryOfAServerThatHasExitedDoesNotMatter) {
  StartServerWithFile(true);
  dir_.Write("servers", "25.0\n");
  dir_.Write("status", "25.0\n");
  Poll();
  std::filesystem::remove(dir_ / "shm/cuda.shm.0");
  Poll();
  EXPECT_TRUE(daemon_.ready());
}

TEST_F(MpsDaemonTest, ADriverMayKeepNoFileInSharedMemory) {
  StartServerWithFile(false);
  Poll();
  EXPECT_TRUE(daemon_.ready());
}

TEST_F(MpsDaemonTest, ConnectionsThatAreClosedOnlyBrieflyWithholdNothing) {
  dir_.Write("turns-away", "");
  daemon_.Update(wanted_);
  ASSERT_TRUE(RunUntil(*loop_, [this] { return dir_.Read("turns-away").size() >= 2; }));
  EXPECT_TRUE(daemon_.ready());
}

TEST_F(MpsDaemonTest, EachEndOfAServerHasItsWarning) {
  const struct {
    bool was_ready, announced;
    const char* warning;
  } rows[] = {{true, true, ""},
              {true, false, "the last MPS server was killed or has crashed"},
              {false, false, "the last MPS server did not start"}};
  for (const auto& row : rows) {
    WriteLog("Control 1] Starting new server 7 for user 0");
    if (row.was_ready) WriteLog("Control 1] NEW SERVER 7: Ready");
    if (row.announced) WriteLog("Server 7] Exiting");
    WriteLog("Control 1] Server 7 exited with status 0");
    Poll();
    const std::string message = MessageOf(Reason::kMpsServerFailed);
    EXPECT_EQ(message.substr(0, message.find(',')), row.warning);
  }
}

TEST_F(MpsDaemonTest, AServerThatExitsWithItsControlDaemonHasNotFailed) {
  WriteLog("Control 1] Starting new server 7 for user 0");
  dir_.Write("last-words", "[2026-01-01 00:00:00.000 Control 1] Server 7 exited with status 1\n");
  wanted_ = Serving({"GPU-a"});
  daemon_.Update(wanted_);
  ASSERT_TRUE(RunUntil(*loop_, [this] { return restarts_ > 0; }));
  EXPECT_EQ(MessageOf(Reason::kMpsServerFailed), "");
}

TEST_F(MpsDaemonTest, AClientWithoutAPidDoesNotProtectASilentDaemon) {
  WriteLog("Control 1] NEW CLIENT");
  dir_.Write("silent", "");
  Poll();
  Poll(60s);
  EXPECT_THAT(MessageOf(Reason::kMpsNotReady), HasSubstr("did not answer and was killed"));
}

TEST_F(MpsDaemonTest, BeforeItsStartItOnlyWarnsOfWhatItsGpusCannotDo) {
  for (const bool volta : {true, false}) {
    Spec spec = Serving({"GPU-a"});
    spec.volta = volta;
    const Daemon fresh(spec, {*loop_, clock_, dir_ / "other", dir_ / "shm", [] {}, [] {}}, {});
    std::string messages;
    for (const Condition& each : fresh.problems()) {
      EXPECT_FALSE(each.blocks) << each.reason;
      messages += each.message;
    }
    EXPECT_EQ(messages.contains("GPUs before Volta have no limits"), !volta);
  }
}

}  // namespace
}  // namespace ndp::mps
