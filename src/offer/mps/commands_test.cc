#include "mps/commands.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "mps/control_log.h"

namespace ndp::mps {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;

Spec ThreeGpus() {
  return {.gpus = {{.uuid = "GPU-a", .memory_mib = 512},
                   {.uuid = "GPU-b"},
                   {.uuid = "GPU-c", .memory_mib = 7000}},
          .percent = 25};
}

// With server 7, after defaults that are right.
ControlStatus ServerSays(const std::string& text) {
  return ParseStatus("25.0\n512M\n6G\n" + text, ThreeGpus(), {"7"});
}

TEST(CommandsTest, LimitsAreSetForNewServersAndThoseThatRun) {
  EXPECT_EQ(LimitCommands(ThreeGpus(), {"7"}),
            "get_default_active_thread_percentage\n"
            "set_default_active_thread_percentage 25\n"
            "set_default_device_pinned_mem_limit 0 512M\n"
            "set_default_device_pinned_mem_limit 2 7000M\n"
            "set_active_thread_percentage 7 25\n"
            "set_device_pinned_mem_limit 7 0 512M\n"
            "set_device_pinned_mem_limit 7 2 7000M\n");
}

TEST(CommandsTest, TheStatusHasClientsAndFaults) {
  const ControlStatus good = ServerSays("25.0\n512M\n7000M\nACTIVE\n4711\n4712\n");
  EXPECT_THAT(good.clients, ElementsAre("4711", "4712"));
  EXPECT_FALSE(good.fault || good.busy);
  EXPECT_EQ(good.wrong_limit, "");
  EXPECT_TRUE(ServerSays("FAULT\n4711\n").fault);
  EXPECT_EQ(ServerSays("25.0\n512M\n6G\nUnknown command \"get_server_status\"\n").wrong_limit, "");
}

TEST(CommandsTest, ALimitThatIsMissingOrDifferentIsWrong) {
  EXPECT_EQ(ServerSays("100.0\n512M\n6G\n").wrong_limit,
            "the compute limit is 100.0 % instead of 25 % on server 7");
  EXPECT_THAT(ServerSays("25.0\n6G\n").wrong_limit, HasSubstr("1 of 2 GPUs"));
  EXPECT_THAT(ServerSays("25.0\n512M\n7G\n").wrong_limit, HasSubstr("GPU-c is 7G"));
  EXPECT_THAT(ServerSays("25.0\n0G\n6G\n").wrong_limit, HasSubstr("GPU-a is 0G"));
  EXPECT_THAT(ParseStatus("", ThreeGpus(), {}).wrong_limit, HasSubstr("does not report"));
}

TEST(CommandsTest, TheAnswersOfDriver580ForAQuarterOfAnH200AreRight) {
  const Spec quarter{.gpus = {{.uuid = "GPU-a", .memory_mib = 35942}}, .percent = 25};
  EXPECT_EQ(ParseStatus("25.0\n35G\n", quarter, {}).wrong_limit, "");
  EXPECT_THAT(ParseStatus("25.0\n36G\n", quarter, {}).wrong_limit, HasSubstr("36G"));
}

TEST(CommandsTest, OnlyAServerWithSomeOfTheLimitsLacksGpus) {
  EXPECT_TRUE(ServerSays("25.0\n512M\n").server_lacks_gpus);
  for (const char* text : {"25.0\n", "25.0\n512M\n6G\n", "25.0\n512M\n7G\n"}) {
    EXPECT_FALSE(ServerSays(text).server_lacks_gpus) << text;
  }
  EXPECT_FALSE(ParseStatus("25.0\n512M\n", ThreeGpus(), {}).server_lacks_gpus);
}

TEST(CommandsTest, AServerThatStartsOrEndsHasNoWrongLimit) {
  for (const char* text : {"INITIALIZING\n", "6G\nACTIVE\n", "25.0\nServer 7 not found\n"}) {
    EXPECT_TRUE(ServerSays(text).busy) << text;
    EXPECT_EQ(ServerSays(text).wrong_limit, "") << text;
  }
}

TEST(ControlLogTest, StatusZeroIsOrderlyOnlyIfTheServerAnnouncedItsExit) {
  ControlLog log;
  const auto end_after = [&](const std::vector<std::string>& lines) {
    const std::string time = "[2026-01-01 00:00:00.000 ";
    log.Read(time + "Control 9] Starting new server 38 for user 0");
    for (const std::string& line : lines) log.Read(time + line);
    return log.Read(time + "Control 9] Server 38 exited with status 0").value().kind;
  };
  const std::string ready = "Control 9] NEW SERVER 38: Ready";
  EXPECT_EQ(end_after({ready, "Server 38] Exiting"}), LogEvent::Kind::kOther);
  EXPECT_EQ(end_after({ready}), LogEvent::Kind::kServerKilled);
  EXPECT_EQ(end_after({}), LogEvent::Kind::kServerDidNotStart);
}

TEST(ControlLogTest, TellsOfNewProcessesAndOfTheSharedMemory) {
  ControlLog log;
  const auto pid_in = [&](const std::string& line) {
    return log.Read("[2026-01-01 00:00:00.000 " + line).value().pid;
  };
  EXPECT_EQ(pid_in("Control 9] NEW CLIENT 4711 from user 0: Server already exists"), "4711");
  EXPECT_EQ(pid_in("Control 9] NEW CLIENT ../7 from user 0: Server already exists"), "");
  EXPECT_EQ(pid_in("Control 9] NEW CLIENT"), "");
  EXPECT_EQ(log.shared_memory_file(), "");
  EXPECT_EQ(pid_in("Server 38] Created named shared memory region /../cuda.shm.0.26.1"), "");
  EXPECT_EQ(pid_in("Control 9] NEW SERVER 38: Ready"), "38");
  EXPECT_EQ(log.shared_memory_file(), "cuda.shm.0.26.1");
}

TEST(ControlLogTest, ServersAreHeardDuringCommands) {
  ControlLog log;
  const auto read = [&](const std::string& line) {
    return log.Read("[2026-01-01 00:00:00.000 " + line);
  };
  EXPECT_FALSE(read("Control 9] NEW UI"));
  EXPECT_FALSE(read("Control 9] Cmd:Server 1 exited with status 1"));
  EXPECT_FALSE(read("Control 9] FAULT"));
  EXPECT_TRUE(read("Other 38] Initializing server process"));
  EXPECT_TRUE(read("Other 38] Failed to start : out of memory"));
  const LogEvent first = read("Control 9] Server 38 exited with status 1").value();
  EXPECT_EQ(first.kind, LogEvent::Kind::kServerDidNotStart);
  EXPECT_EQ(first.cause, "Failed to start : out of memory");
  EXPECT_TRUE(read("Control 9] NEW SERVER 39: Ready"));
  const LogEvent second = read("Control 9] Server 39 exited with status 1").value();
  EXPECT_EQ(second.kind, LogEvent::Kind::kServerFailed);
  EXPECT_EQ(second.cause, "");
}

TEST(ControlLogTest, ALineAboutAClientIsRoutineUnlessItCanReportAFault) {
  const struct {
    const char* line;
    bool is_routine;
  } rows[] = {
      {"NEW CLIENT 7 from user 0: Server already exists", true},
      {"Status of client {7, 1} is ACTIVE", true},
      {"Receive command failed, assuming client exit", true},
      {"Server failed to recevie command with status 806, assuming client {PID: 7} exit", true},
      {"Server failed to recevie command with status 999, assuming client {PID: 7} exit", false},
      {"Status of client {7, 1} is INACTIVE", false},
      {"Client process 7 encountered a fatal GPU error.", false},
      {"Client {PID: 7} exiting. Number of active client contexts is 0. FAULT", false},
      {"Failed to accept new client. Maximum number of clients (48) reached.", false},
      {"The following clients have a sticky error set:", false},
      {"Forcefully terminating client 7", false},
      {"Teardown in progress, client creation denied", false},
  };
  for (const auto& row : rows) {
    EXPECT_EQ(ControlLog().Read(row.line).value().is_routine, row.is_routine) << row.line;
  }
}

TEST(ControlLogTest, TheTextOfAClientsCommandIsNoEvent) {
  ControlLog log;
  const auto read = [&](const std::string& line) {
    return log.Read("[2026-01-01 00:00:00.000 Control 9] " + line);
  };
  EXPECT_FALSE(read("NEW UI"));
  for (const std::string text : {"FAULT", "fatal", "error while loading"}) {
    EXPECT_FALSE(read("Cmd:" + text)) << text;
    EXPECT_FALSE(read("Unknown command \"" + text + "\"")) << text;
  }
  for (const char* line : {"Server encountered a fatal exception", "Status of server 38: FAULT"}) {
    EXPECT_EQ(read(line).value_or(LogEvent()).kind, LogEvent::Kind::kFault) << line;
  }
}

}  // namespace
}  // namespace ndp::mps
