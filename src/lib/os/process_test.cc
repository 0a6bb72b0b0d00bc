#include "os/process.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <latch>
#include <optional>
#include <thread>

#include "testing/result_matchers.h"
#include "testing/run_until.h"

namespace ndp::os {
namespace {

using testing::HasSubstr;

class ProcessTest : public testing::Test {
 protected:
  Result<ExitStatus> RunToEnd(const SpawnOptions& options) {
    std::optional<ExitStatus> status;
    NDP_TRY(auto child, Spawn(*loop_, options, [&](ExitStatus s) { status = s; }));
    if (!RunUntil(*loop_, [&] { return status.has_value(); })) {
      return Error(Code::kDeadlineExceeded, "child still runs");
    }
    EXPECT_FALSE(child->running());
    return *status;
  }

  std::unique_ptr<EventLoop> loop_ = EventLoop::Create().value();
};

TEST_F(ProcessTest, ReportsTheExitCode) {
  const auto status = RunToEnd({.argv = {"sh", "-c", "exit 3"}});
  ASSERT_THAT(status, IsOk());
  EXPECT_EQ(status->Text(), "exit code 3");
  EXPECT_FALSE(status->ok());
}

// The filter holds only for the thread that sets it.
TEST_F(ProcessTest, WorksOnAKernelWithoutPidfd) {
  std::thread([] {
    constexpr unsigned kPidfdOpen = 434;
    sock_filter rules[] = {{BPF_LD | BPF_W | BPF_ABS, 0, 0, 0},
                           {BPF_JMP | BPF_JEQ, 0, 1, kPidfdOpen},
                           {BPF_RET, 0, 0, SECCOMP_RET_ERRNO | ENOSYS},
                           {BPF_RET, 0, 0, SECCOMP_RET_ALLOW}};
    const sock_fprog filter{.len = 4, .filter = rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 ||
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) != 0)
      GTEST_SKIP() << "needs seccomp";
    const auto loop = EventLoop::Create().value();
    int code = 0;
    const auto stays = Spawn(*loop, {.argv = {"sleep", "1000"}, .own_group = true}, nullptr);
    const auto ends =
        Spawn(*loop, {.argv = {"sh", "-c", "exit 3"}}, [&](ExitStatus end) { code = end.code; });
    ASSERT_TRUE(stays.ok() && ends.ok());
    EXPECT_TRUE(RunUntil(*loop, [&] { return code == 3; }));
    EXPECT_TRUE((*stays)->running());
  }).join();
}

TEST_F(ProcessTest, ReportsTheSignal) {
  const auto status = RunToEnd({.argv = {"sh", "-c", "kill -9 $$"}});
  ASSERT_THAT(status, IsOk());
  EXPECT_EQ(status->Text(), "signal 9 (Killed)");
}

TEST_F(ProcessTest, GivesTheEnvironmentAndTheDescriptors) {
  int ends[2];
  ASSERT_EQ(pipe2(ends, O_CLOEXEC), 0);
  const UniqueFd reader(ends[0]);
  UniqueFd writer(ends[1]);
  ASSERT_THAT(RunToEnd({.argv = {"/bin/sh", "-c", "echo $A$HOME; cat"},
                        .environment = std::vector<std::string>{"A=b"},
                        .stdout_fd = writer.get()}),
              IsOk());
  writer.Reset();
  char text[64] = {};
  EXPECT_EQ(read(reader.get(), text, sizeof text - 1), 2);
  EXPECT_STREQ(text, "b\n");
}

TEST_F(ProcessTest, GivesTheStandardInput) {
  int ends[2];
  ASSERT_EQ(pipe2(ends, O_CLOEXEC), 0);
  const UniqueFd reader(ends[0]);
  UniqueFd writer(ends[1]);
  ASSERT_EQ(write(writer.get(), "3\n", 2), 2);
  writer.Reset();
  const auto status =
      RunToEnd({.argv = {"sh", "-c", "read code; exit $code"}, .stdin_fd = reader.get()});
  ASSERT_THAT(status, IsOk());
  EXPECT_EQ(status->code, 3);
}

TEST_F(ProcessTest, WhatAChildLeavesInItsGroupIsKilled) {
  int ends[2];
  ASSERT_EQ(pipe2(ends, O_CLOEXEC), 0);
  const UniqueFd reader(ends[0]);
  UniqueFd writer(ends[1]);
  ASSERT_THAT(
      RunToEnd(
          {.argv = {"sh", "-c", "sleep 1000 &"}, .stdout_fd = writer.get(), .own_group = true}),
      IsOk());
  writer.Reset();
  char byte = 0;
  EXPECT_EQ(read(reader.get(), &byte, 1), 0) << "nobody has the other end any more";
}

TEST_F(ProcessTest, TheChildStartsWithNoSignalBlocked) {
  BlockSignals({SIGTERM});
  std::optional<ExitStatus> status;
  auto child = Spawn(*loop_, {.argv = {"sleep", "1000"}, .own_group = true},
                     [&](ExitStatus s) { status = s; });
  ASSERT_THAT(child, IsOk());
  (*child)->Signal(SIGTERM);
  ASSERT_TRUE(RunUntil(*loop_, [&] { return status.has_value(); }));
  EXPECT_EQ(status->signal, SIGTERM);
}

TEST_F(ProcessTest, OnExitMayDestroyTheChild) {
  std::unique_ptr<Child> child;
  bool ended = false;
  child = Spawn(*loop_, {.argv = {"true"}}, [&](ExitStatus) {
            child.reset();
            ended = true;
          }).value();
  EXPECT_TRUE(RunUntil(*loop_, [&] { return ended; }));
}

TEST_F(ProcessTest, DestroyingARunningChildKillsIt) {
  auto child = Spawn(*loop_, {.argv = {"sleep", "1000"}}, [](ExitStatus) { FAIL(); });
  ASSERT_THAT(child, IsOk());
  const pid_t pid = (*child)->pid();
  child->reset();
  EXPECT_EQ(kill(pid, 0), -1);
}

TEST_F(ProcessTest, ReapsOrphansButLeavesEachChildToItsOwner) {
  const sigset_t mask = BlockSignals({SIGCHLD});
  ASSERT_EQ(prctl(PR_SET_CHILD_SUBREAPER, 1), 0);
  const EventLoop::Handle orphans = ReapOrphans(*loop_);
  const auto has_children = [] {
    siginfo_t info{};
    return waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT | __WNOTHREAD) == 0;
  };
  std::latch has_ended(1), is_reaped(1);
  std::jthread library([&] {
    const pid_t pid = fork();
    if (pid == 0) _exit(7);
    siginfo_t info{};
    waitid(P_PID, static_cast<id_t>(pid), &info, WEXITED | WNOWAIT);
    has_ended.count_down();
    is_reaped.wait();
    EXPECT_EQ(waitpid(pid, nullptr, 0), pid);
  });
  has_ended.wait();

  const auto status =
      RunToEnd({.argv = {"sh", "-c", "sleep 1000 & sleep 1000 & exit 3"}, .own_group = true});
  EXPECT_EQ(status.value_or({}).code, 3);
  EXPECT_TRUE(RunUntil(*loop_, [&] { return !has_children(); }));
  is_reaped.count_down();
  prctl(PR_SET_CHILD_SUBREAPER, 0);
  RestoreSignals(mask);
}

TEST_F(ProcessTest, AMissingProgramIsNotFound) {
  EXPECT_THAT(RunToEnd({.argv = {"/no/such/program"}}),
              IsErrorThat(Code::kNotFound, HasSubstr("/no/such/program")));
}

}  // namespace
}  // namespace ndp::os
