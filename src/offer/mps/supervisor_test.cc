#include "mps/supervisor.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/file.h>

#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/text.h"
#include "sim_machine/simulation.h"
#include "testing/captured_output.h"
#include "testing/manual_clock.h"
#include "testing/run_until.h"
#include "testing/temp_dir.h"

namespace ndp::mps {
namespace {

// The control daemon and its front end. The server has the PID 7, and the clients of `clients`.
constexpr char kControlWithServer[] = R"sh(#!/bin/sh
cd "${0%/*}/.." || exit
[ $# = 0 ] || { echo $$ >pid; exec sleep 3600; }
[ -s pid ] || { echo Cannot find MPS control daemon process; exit 1; }
case $(cat) in
  quit*) kill "$(cat pid)" ;;
  *get_server_list*) printf '25.0\n7\n' ;;
  *set_*) echo 25.0 ;;
  *) printf '25.0\n25.0\nACTIVE\n'; cat clients ;;
esac
)sh";

// A node with the simulated driver, whose GPUs are shared by MPS.
struct SupervisorScene {
  static constexpr char kResourceStatus[] = "mps/nvidia.com/gpu/.status";

  SupervisorScene() {
    EXPECT_TRUE(sim::Simulation::Up(dir / "node", {.profile = "pcie-t4", .seed = {}}).ok());
    for (const char* name : {kControlProgram, kServerProgram}) {
      std::filesystem::permissions(dir.Write(fmt::format("bin/{}", name), kControlWithServer),
                                   std::filesystem::perms::owner_all);
    }
    dir.Write("clients", "");
    dir.Write("config.yaml",
              "version: v1\nsharing: {mps: {resources: [{name: nvidia.com/gpu, replicas: 4}]}}");
    dir.Write("plugins/.ndp-maintenance-v1/lock", "");
    SetPath(fmt::format("{0}/bin:{0}/new-bin:{1}", dir.path().string(), old_path));
    sigset_t term;
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &term, &old_mask);
  }
  ~SupervisorScene() {
    BeginMaintenance();  // so that no scan outlives the test
    supervisor.reset();
    pthread_sigmask(SIG_SETMASK, &old_mask, nullptr);
    SetPath(old_path);
  }
  SupervisorScene(const SupervisorScene&) = delete;
  SupervisorScene& operator=(const SupervisorScene&) = delete;

  static std::string Sharing(int gpu) {
    return fmt::format(
        "version: v1\nflags: {{plugin: {{enableResourceNaming: true}}}}\n"
        "sharing: {{mps: {{resources: [{{name: nvidia.com/gpu, rename: share, "
        "replicas: 4, devices: [{}]}}]}}}}",
        gpu);
  }
  static void SetPath(const std::string& path) { setenv("PATH", path.c_str(), 1); }
  void Start() {
    supervisor = std::make_unique<Supervisor>(config::Load(inputs).value(),
                                              Supervisor::Deps{*loop, clock, inputs});
    supervisor->Start();
  }
  bool BecomesReady() {
    Start();
    return Until([this] { return Exists(".ready"); });
  }
  // Returns when the plugin has been told.
  bool Terminates() {
    return raise(SIGTERM) == 0 && Until([this] { return !Exists(".ready"); });
  }
  // A broken file comes first, so that the end of its warning shows the reload.
  bool Accepts(const std::string& text, const char* file = "config.yaml") const {
    const auto refuses = [this] { return NodeStatus().contains("keeps its old configuration"); };
    dir.Write(file, "{");
    if (!Until(refuses)) return false;
    dir.Write(file, text);
    return Until([&] { return !refuses(); });
  }
  void BeginMaintenance() {
    dir.Write("plugins/.ndp-maintenance-v1/round.json", R"({"deadline": 4611686018427387904})");
    round.Reset(open((dir / "plugins/.ndp-maintenance-v1/lock").c_str(), O_RDONLY | O_CLOEXEC));
    EXPECT_TRUE(Until([this] { return flock(round.get(), LOCK_EX | LOCK_NB) == 0; }));
  }
  bool Until(const std::function<bool()>& condition) const { return RunUntil(*loop, condition); }
  bool Exists(const char* name) const { return std::filesystem::exists(dir / "mps" / name); }
  std::string NodeStatus() const { return dir.Read("mps/.status"); }

  const TempDir dir;
  const std::string old_path = config::ProcessEnv("PATH").value_or("/bin:/usr/bin");
  sigset_t old_mask{};
  const std::unique_ptr<os::EventLoop> loop = os::EventLoop::Create().value();
  ManualClock clock;
  config::Inputs inputs{.program = config::Program::kMpsControlDaemon,
                        .flags = {{"config-file", {dir / "config.yaml"}}},
                        .env = [](const std::string&) { return std::nullopt; },
                        .adjust =
                            [this](config::Loaded& loaded) {
                              config::Settings& settings = loaded.settings;
                              settings.common.host_root = settings.common.driver_root_ctr_path =
                                  dir / "node/root";
                              settings.plugin.socket_dir = dir / "plugins";
                              settings.plugin.mps_root_ctr_path = dir / "mps";
                              settings.health.state_file = dir / "plugins/.ndp-health";
                            }};
  os::UniqueFd round;
  std::unique_ptr<Supervisor> supervisor;
};

struct SupervisorRow {
  const char* name;
  void (*run)(SupervisorScene&);
};

constexpr SupervisorRow kSupervisorRows[] = {
    {"WithoutMpsNoDriverIsNeeded",
     [](SupervisorScene& s) {
       s.dir.Write("config.yaml", "version: v1");
       std::filesystem::remove_all(s.dir / "node");
       EXPECT_TRUE(s.BecomesReady());
       EXPECT_EQ(s.NodeStatus(), "");
     }},
    {"ThatMpsIsNotUsedIsLoggedOnce",
     [](SupervisorScene& s) {
       CapturedOutput output(stderr);
       s.dir.Write("config.yaml", "version: v1");
       std::filesystem::remove_all(s.dir / "node");
       ASSERT_TRUE(s.BecomesReady());
       // The end of this warning shows that another scan has finished.
       s.dir.Write("config.yaml", SupervisorScene::Sharing(0));
       ASSERT_TRUE(s.Until([&] { return s.NodeStatus().contains("cannot scan the GPUs"); }));
       s.dir.Write("config.yaml", "version: v1");
       ASSERT_TRUE(s.Until([&] { return s.NodeStatus().empty(); }));
       const std::string text = output.Finish();
       EXPECT_THAT(text, testing::HasSubstr("no resource is shared"));
       EXPECT_EQ(text.find("no resource is shared"), text.rfind("no resource is shared")) << text;
     }},
    {"TheConfigurationInUseNeedNotFitTheGpus",
     [](SupervisorScene& s) {
       s.dir.Write("config.yaml", SupervisorScene::Sharing(99));
       ASSERT_TRUE(s.BecomesReady());
       EXPECT_TRUE(s.Accepts(SupervisorScene::Sharing(99)));
     }},
    {"AConfigurationThatThePluginHasAcceptedNeedNotFitTheGpus",
     [](SupervisorScene& s) {
       std::filesystem::rename(s.dir / "config.yaml", s.dir / ".ndp-config");
       s.inputs.flags["config-file"] = {s.dir / ".ndp-config"};
       ASSERT_TRUE(s.BecomesReady());
       EXPECT_TRUE(s.Accepts(SupervisorScene::Sharing(99), ".ndp-config"));
     }},
    {"APodWithoutMpsGetsTheDefaultComputeModeAtOnce",
     [](SupervisorScene& s) {
       s.dir.Write("config.yaml", SupervisorScene::Sharing(0));
       ASSERT_TRUE(s.BecomesReady());
       ASSERT_TRUE(s.Exists(kExclusiveGpus));
       s.dir.Write("plugins/.ndp-claims", R"({"version": 1, "claims": [{"uid": "claim"}]})");
       s.dir.Write("plugins/.ndp-holders",
                   fmt::format(R"({{"version": 1, "bootId": "{}", "holders": [
                                   {{"uid": "claim", "gpu": "{}", "pipe": ""}}]}})",
                               Trim(s.dir.Read("node/root/proc/sys/kernel/random/boot_id")),
                               Trim(s.dir.Read("mps/nvidia.com/share/.started"))));
       EXPECT_TRUE(s.Until([&] { return !s.Exists(kExclusiveGpus); }));
     }},
    {"ItIsNotReadyWhileThePluginChangesAGpu",
     [](SupervisorScene& s) {
       s.BeginMaintenance();
       s.Start();
       ASSERT_TRUE(s.Until([&] { return s.NodeStatus().contains("the plugin changes a GPU"); }));
       EXPECT_FALSE(s.Exists(".ready"));
     }},
    {"AServerThatDoesNotStartGetsTheDefaultComputeMode",
     [](SupervisorScene& s) {
       CapturedOutput output(stderr);
       ASSERT_TRUE(s.BecomesReady());
       ASSERT_TRUE(s.Exists(kExclusiveGpus));
       std::ofstream(fmt::format("/proc/{}/fd/1", Trim(s.dir.Read("pid"))))
           << "[2026-01-01 00:00:00.000 Control 1] Server 7 exited with status 1\n";
       EXPECT_TRUE(s.Until([&] { return !s.Exists(kExclusiveGpus); }));
       const std::string text = output.Finish();
       EXPECT_THAT(text, testing::HasSubstr("switching to the default compute mode"));
       EXPECT_EQ(text.find("switching to"), text.rfind("switching to")) << text;
     }},
    {"ADaemonIsEndedWithProgramsThatHaveMoved",
     [](SupervisorScene& s) {
       ASSERT_TRUE(s.BecomesReady());
       std::filesystem::rename(s.dir / "bin", s.dir / "new-bin");
       ASSERT_TRUE(s.Terminates());
       EXPECT_TRUE(s.Until([&] { return !s.Exists("nvidia.com/gpu/log"); }));
     }},
    {"ATerminatingProgramDoesNotPromiseToStartMps",
     [](SupervisorScene& s) {
       ASSERT_TRUE(s.BecomesReady());
       s.BeginMaintenance();
       ASSERT_TRUE(s.Terminates());
       EXPECT_EQ(s.NodeStatus(), "");
     }},
    {"ATerminatingProgramWithholdsNoGpuForItsClients",
     [](SupervisorScene& s) {
       s.dir.Write("clients", "4242\n");
       ASSERT_TRUE(s.BecomesReady());
       ASSERT_TRUE(s.Terminates());
       ASSERT_TRUE(s.Until([&] {
         return s.dir.Read(SupervisorScene::kResourceStatus).contains("it waits for") &&
                !s.Exists(kExclusiveGpus);
       }));
       EXPECT_EQ(s.NodeStatus(), "");
     }},
};

class MpsSupervisorTest : public testing::TestWithParam<SupervisorRow> {};

TEST_P(MpsSupervisorTest, Holds) {
  SupervisorScene scene;
  GetParam().run(scene);
}

INSTANTIATE_TEST_SUITE_P(Rows, MpsSupervisorTest, testing::ValuesIn(kSupervisorRows),
                         [](const auto& row) { return row.param.name; });

}  // namespace
}  // namespace ndp::mps
