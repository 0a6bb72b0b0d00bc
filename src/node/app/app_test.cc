// How the configuration is reloaded, on a system without an NVIDIA driver.
#include "app/app.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <filesystem>
#include <future>

#include "os/process.h"
#include "status/control_socket.h"
#include "testing/result_matchers.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::app {
namespace {

using namespace std::chrono_literals;

constexpr const char* kConfig = "rescanInterval: 7s\n";

// Threads may still use these after the test, so they are never destroyed, as in the program.
struct Program {
  config::Inputs inputs;
  SystemClock clock;
  std::unique_ptr<os::EventLoop> loop = os::EventLoop::Create().value();
  std::unique_ptr<App> app;
};

class AppTest : public testing::Test {
 protected:
  AppTest() {
    os::BlockSignals({SIGTERM});
    std::filesystem::create_directory(dir_ / "kubelet");
    program_.inputs.env = [](const std::string&) { return std::optional<std::string>(); };
    program_.inputs.flags = {{"config-file", {(dir_ / "config.yaml").string()}},
                             {"kubelet-socket", {(dir_ / "kubelet/kubelet.sock").string()}},
                             {"driver-root-ctr-path", {dir_.path().string()}},
                             {"host-root", {dir_.path().string()}},
                             {"fail-on-init-error", {"false"}}};
  }
  ~AppTest() override {
    kill(getpid(), SIGTERM);
    loop_.Run();
    EXPECT_EQ(program_.app->exit_code(), 0);
  }

  void Start(config::Loaded loaded) {
    program_.app = std::make_unique<App>(
        std::move(loaded),
        App::Deps{
            .loop = loop_, .clock = program_.clock, .inputs = program_.inputs, .version = "test"});
    program_.app->Start();
  }
  // The status document, as `ndp status` gets it.
  doc::Value Status() {
    auto answer = std::async(std::launch::async, [this]() -> Result<doc::Value> {
      NDP_TRY(const auto sockets, status::ControlSockets(dir_ / "kubelet"));
      if (sockets.empty()) return Error(Code::kNotFound, "no control socket yet");
      return status::Ask(sockets[0], {}, program_.clock, 10s);
    });
    EXPECT_TRUE(RunUntil(loop_, [&] { return answer.wait_for(0s) == std::future_status::ready; }));
    return answer.get().value_or({});
  }
  // Waits until the configuration is reported as invalid, or as valid.
  bool Reports(bool invalid) {
    return RunUntil(loop_, [&] {
      const doc::Value status = Status();
      return status.Find("conditions") != nullptr && HasInvalidConfig(status) == invalid;
    });
  }
  static bool HasInvalidConfig(const doc::Value& status) {
    return std::ranges::any_of(status.Find("conditions")->items(), [](const doc::Value& condition) {
      return condition.TextAt("reason") == "ConfigInvalid";
    });
  }

  TempDir dir_;
  Program& program_ = []() -> Program& {
    static auto& programs = *new std::vector<std::unique_ptr<Program>>();
    return *programs.emplace_back(std::make_unique<Program>());
  }();
  os::EventLoop& loop_ = *program_.loop;
  os::EventLoop::Handle ticks_ = loop_.Every(1ms, [] {});  // other threads do not wake the loop
};

TEST_F(AppTest, ARefusedFileIsStillReportedWhenADriverAppears) {
  dir_.Write("config.yaml", kConfig);
  Start(config::Load(program_.inputs).value());
  ASSERT_TRUE(Reports(/*invalid=*/false));
  dir_.Write("config.yaml", "version: v7");
  ASSERT_TRUE(Reports(/*invalid=*/true));
  dir_.Write("etc/nv_tegra_release", "");  // now this is a system with a GPU
  ASSERT_TRUE(RunUntil(loop_, [&] { return !Status().Find("resources")->items().empty(); }));
  EXPECT_TRUE(HasInvalidConfig(Status()));
}

TEST_F(AppTest, AFileThatIsCorrectedDuringTheStartIsUsed) {
  dir_.Write("kubelet/.ndp-config", kConfig);
  dir_.Write("config.yaml", "version: v7");
  auto loaded = config::LoadSaved(program_.inputs, config::Load(program_.inputs).error());
  ASSERT_THAT(loaded, IsOk());
  dir_.Write("config.yaml", kConfig);
  Start(*std::move(loaded));
  EXPECT_TRUE(Reports(/*invalid=*/false));
}

}  // namespace
}  // namespace ndp::app
