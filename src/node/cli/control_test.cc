#include <atomic>
#include <thread>

#include <fmt/format.h>

#include "cli/command.h"
#include "status/control_socket.h"
#include "testing/captured_output.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::cli {
namespace {
using testing::AllOf;
using testing::HasSubstr;
using testing::Not;

class ControlCommandTest : public testing::Test {
 protected:
  // An instance that gives these answers, one after another. It is newer than those before.
  void AddInstance(std::vector<std::optional<Error>> errors,
                   const std::vector<doc::Value>& resources = {}) {
    const std::string version = fmt::to_string(instances_.size() + 1);
    auto server = status::ControlServer::Open(
        *loop_, dir_.path(),
        [=, this, next = std::size_t{0}](const status::ControlRequest& request,
                                         const status::ControlServer::Answer& answer) mutable {
          requests_.push_back(request);
          const std::optional<Error>& error = errors.at(next++);
          doc::Value ok = doc::Value::Map();
          ok.Set("version", version);
          ok.Set("gpus", std::vector<doc::Value>{"GPU-5f3a"});
          ok.Set("resources", resources);
          answer(error ? Result<status::ControlAnswer>(*error) : status::StatusAnswer{ok});
        });
    ASSERT_THAT(server, IsOk());
    instances_.push_back(*std::move(server));
    std::filesystem::last_write_time(
        instances_.back()->path(),
        std::filesystem::file_time_type(std::chrono::hours(instances_.size())));
  }
  int Health(std::vector<std::string> args) {
    return Run("ndp health", RunHealth, std::move(args));
  }
  int Run(const std::string& name, decltype(RunHealth)* run, std::vector<std::string> args) {
    args.push_back("--kubelet-socket=" + (dir_ / "kubelet.sock").string());
    std::atomic<int> status = -1;
    std::thread command([&] { status = run(name, args); });
    EXPECT_TRUE(RunUntil(*loop_, [&] { return status >= 0; }));
    command.join();
    return status;
  }

  TempDir dir_;
  std::unique_ptr<os::EventLoop> loop_ = os::EventLoop::Create().value();
  os::EventLoop::Handle ticks_ = loop_->Every(std::chrono::milliseconds(1), [] {});
  std::vector<status::ControlRequest> requests_;
  std::vector<std::unique_ptr<status::ControlServer>> instances_;
};

TEST_F(ControlCommandTest, AsksAllInstancesAndTriesAgainIfThatMayHelp) {
  AddInstance({Error(Code::kUnavailable, "not yet"), std::nullopt});
  AddInstance({std::nullopt});
  EXPECT_EQ(Health({"fence", "3", "--reason", "RMA 4711", "--for=2h"}), kOk);
  ASSERT_EQ(requests_.size(), 3U);
  EXPECT_EQ(requests_[0],
            (status::ControlRequest{.command = status::ControlRequest::Command::kFence,
                                    .gpu = "3",
                                    .reason = "RMA 4711",
                                    .for_time = std::chrono::hours(2)}));
}

TEST_F(ControlCommandTest, FailsIfOneInstanceRefusesButAsksTheOthers) {
  AddInstance({Error(Code::kInvalidArgument, "no GPU '3'")});
  AddInstance({Error(Code::kInvalidArgument, "no GPU '3'")});
  CapturedOutput output(stderr);
  EXPECT_EQ(Health({"clear", "3"}), kFailed);
  EXPECT_THAT(output.Finish(), HasSubstr("ndp health: no GPU '3'"));
  EXPECT_EQ(requests_.size(), 2U);
}

TEST_F(ControlCommandTest, JsonIsThatOfTheNewestInstanceThatServes) {
  for (int i = 0; i < 2; ++i) AddInstance({std::nullopt}, {"nvidia.com/gpu"});
  AddInstance({std::nullopt});
  CapturedOutput output(stdout);
  EXPECT_EQ(Run("ndp status", RunStatus, {"-o", "json"}), kOk);
  EXPECT_THAT(output.Finish(), AllOf(HasSubstr(R"("version": "2")"), Not(HasSubstr("\"ok\""))));
}

TEST_F(ControlCommandTest, AFenceNeedsAReason) {
  CapturedOutput output(stderr);
  EXPECT_EQ(Health({"fence", "3"}), kUsage);
  EXPECT_THAT(output.Finish(), HasSubstr("ndp health fence: --reason is missing"));
}

}  // namespace
}  // namespace ndp::cli
