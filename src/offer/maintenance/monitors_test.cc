#include "maintenance/monitors.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>

#include "testing/test_machine.h"

namespace ndp::maintenance {
namespace {

using namespace std::chrono_literals;
using testing::HasSubstr;

GpuProgram TestProgram(std::string name, std::string cgroup = "0::/../../pod1/c\n") {
  return {"40", std::move(name), {"/dev/nvidia0", "/dev/nvidia1"}, std::move(cgroup), true};
}

class MonitorsTest : public testing::Test {
 protected:
  MonitorsTest() {
    settings_.cluster.agent_dir = "/run/ndp";
    settings_.cluster.pause_monitors = true;
    ledger_.machine = std::make_shared<inventory::MachineState>(TestGpus(2));
    for (const char* uuid : {"GPU-0", "GPU-1"})
      ledger_.gpus.push_back({.uuid = uuid, .occupancy = report::Occupancy::kFree});
    Show({TestProgram("dcgm-exporter")});
  }

  static Job JobOn(const std::string& gpu) {
    return {.id = gpu, .gpu = gpu, .targets = {{.gpu = gpu}}, .resets_gpu = true};
  }
  void Show(GpuPrograms programs) { scan_.found = std::move(programs); }
  Facts Now() const {
    return {.now = now_,
            .settings = settings_,
            .ledger = ledger_,
            .names = names_,
            .conditions = conditions_,
            .choice = choice_,
            .resets = ResetRecords(),
            .driver = driver_,
            .programs = &scan_,
            .others_run = [this] { return others_run_; }};
  }
  // One step: what becomes of the job, and whether monitors are paused.
  std::string After(Duration time) {
    scan_.taken = now_ + time;
    return WithoutScanAfter(time);
  }
  std::string WithoutScanAfter(Duration time) {
    now_ += time;
    std::vector<Job> jobs;
    if (wanted_ && monitors_.Check(job_, Now()).kind != Hindrance::Kind::kLasting) jobs = {job_};
    Actions actions;
    monitors_.Step(Now(), Rounds(1), jobs, actions);
    wants_scan_ = actions.scan_programs;
    const std::string job = jobs.empty() ? "no job" : jobs[0].waits.empty() ? "free" : "waits";
    return actions.conditions.empty() ? job : job + ", paused";
  }
  bool RepeatsAfter(const Status& result) { return monitors_.OnDone(Now(), job_, result); }

  SystemClock clock_;
  config::Settings settings_;
  ledger::Ledger ledger_;
  ledger::PodNames names_;
  Conditions conditions_{clock_};
  MigChoice choice_;
  DriverFacts driver_{.open = true};
  ProgramScan scan_;
  MonoTime now_{1h};
  bool others_run_ = false;
  bool wanted_ = true;
  bool wants_scan_ = false;
  Job job_ = JobOn("GPU-0");
  Monitors monitors_;
};

TEST_F(MonitorsTest, ThePauseLastsOnlyWhileNothingElseIsInTheWay) {
  ledger_.holders = {{{.gpu = "GPU-0"}, "job"}};
  EXPECT_EQ(After(1h), "waits");
  ledger_.holders.clear();
  EXPECT_EQ(After(1h), "waits, paused");
  others_run_ = true;
  EXPECT_EQ(After(3s), "waits");
  others_run_ = false;
  Show({});
  EXPECT_EQ(After(1s), "free, paused");
  wanted_ = false;
  EXPECT_EQ(After(3s), "no job");
}

TEST_F(MonitorsTest, ThePauseOutlastsANewSessionButNotTheDriver) {
  EXPECT_EQ(After(0s), "waits, paused");
  driver_ = {};
  EXPECT_EQ(After(7s), "waits, paused");
  driver_ = {.failed = true};
  EXPECT_EQ(After(3s), "waits");
  driver_ = {.open = true};
  EXPECT_EQ(After(1s), "waits, paused");
}

TEST_F(MonitorsTest, WithoutAPauseAResetWaitsBrieflyAndALayoutNotAtAll) {
  settings_.cluster.pause_monitors = false;
  EXPECT_EQ(After(0s), "waits");
  EXPECT_EQ(After(10s), "no job");
  job_.id = "mig";
  job_.work = std::make_shared<const GpuPlan>();
  EXPECT_EQ(After(0s), "no job");
  job_.resets_gpu = false;
  EXPECT_EQ(After(0s), "free");
  ledger_.monitors = {{{.gpu = "GPU-0"}, "monitor", "claim"}};
  EXPECT_EQ(After(0s), "waits");
  EXPECT_EQ(After(10s), "no job");
}

TEST_F(MonitorsTest, ScansAreSeldomOnlyWhileNothingButPodsDelaysTheReset) {
  const struct {
    bool has_pod, has_monitor;
    Duration interval;
  } rows[] = {{true, false, 5min}, {true, true, 10s}, {false, false, 10s}};
  settings_.cluster.pause_monitors = false;
  for (const auto& row : rows) {
    ledger_.holders.clear();
    if (row.has_pod) ledger_.holders = {{{.gpu = "GPU-0"}, "job"}};
    Show(row.has_monitor ? GpuPrograms{TestProgram("dcgm-exporter")} : GpuPrograms());
    After(0s);
    After(1min);
    WithoutScanAfter(row.interval - 1s);
    EXPECT_FALSE(wants_scan_);
    WithoutScanAfter(1s);
    EXPECT_TRUE(wants_scan_);
  }
}

TEST_F(MonitorsTest, AStaleScanNeitherStartsNorRefusesAReset) {
  settings_.cluster.pause_monitors = false;
  for (const GpuPrograms& of_pod :
       {GpuPrograms(),
        GpuPrograms{TestProgram("python3", "0::/kubepods-poda_b.slice/c.scope\n")}}) {
    ledger_.holders = {{{.gpu = "GPU-0"}, "a-b"}};
    Show(of_pod);
    After(0s);
    ledger_.holders.clear();
    EXPECT_EQ(WithoutScanAfter(4min), "waits");
    EXPECT_TRUE(wants_scan_);
    EXPECT_EQ(monitors_.Check(job_, Now()).kind, Hindrance::Kind::kNone) << "it stays withheld";
    EXPECT_EQ(WithoutScanAfter(1min), "waits");
    Show({});
    EXPECT_EQ(After(1s), "free");
  }
}

TEST_F(MonitorsTest, OnlyASecondScanMakesAnOpenerLasting) {
  settings_.cluster.pause_monitors = false;
  EXPECT_EQ(After(0s), "waits");
  EXPECT_EQ(WithoutScanAfter(1min), "waits");
  EXPECT_EQ(After(1s), "no job");
}

TEST_F(MonitorsTest, AResetThatCanWaitDoesNotTakeTheGpuBesideAMonitor) {
  settings_.cluster.pause_monitors = false;
  job_.work = Reset{.automatic = true, .can_wait = true};
  EXPECT_EQ(After(0s), "no job");
}

TEST_F(MonitorsTest, ProgramsThatWillLetGoAreNotInTheWay) {
  ledger_.holders = {{{.gpu = "GPU-0"}, "a-b"}};
  scan_.in_round = true;
  Show({TestProgram("python3", "0::/kubepods-poda_b.slice/c.scope\n"), TestProgram("nvidia-smi"),
        TestProgram("nvidia-persiste")});
  EXPECT_EQ(ProgramsText(ProgramsOn("GPU-0", Now())), "");
  scan_.in_round = false;
  EXPECT_EQ(ProgramsText(ProgramsOn("GPU-1", Now())), "40, python3; 40, nvidia-smi");
}

TEST_F(MonitorsTest, NothingIsPausedBesideAService) {
  Show({TestProgram("dcgm-exporter"), TestProgram("nv-hostengine", "0::/a/dcgm.service\n")});
  EXPECT_EQ(After(0s), "waits");
  EXPECT_EQ(After(10s), "no job");
}

TEST_F(MonitorsTest, PausesThatDoNotHelpBecomeRare) {
  EXPECT_EQ(After(0s), "waits, paused");
  for (const Duration rest : {10min, 20min, 40min}) {
    EXPECT_EQ(After(2min), "waits");
    EXPECT_EQ(After(1s), "waits");
    EXPECT_EQ(After(rest - 2s), "no job");
    EXPECT_THAT(monitors_.Check(job_, Now()).why, HasSubstr("has not helped"));
    EXPECT_EQ(After(1s), "waits, paused");
  }
  EXPECT_EQ(After(2min), "waits");
  Show({TestProgram("another")});
  EXPECT_EQ(After(1s), "waits, paused");
  EXPECT_EQ(After(2min), "waits");
  job_ = JobOn("GPU-1");
  EXPECT_EQ(After(1s), "waits, paused");
}

TEST_F(MonitorsTest, WithoutProcItTriesForTwoMinutes) {
  scan_.found.reset();
  const Error in_use(Code::kUnavailable, "in use");
  for (int tries = 1; tries <= 8; ++tries) {
    EXPECT_EQ(After(0s), "waits, paused");
    EXPECT_EQ(After(15s), "free, paused");
    EXPECT_EQ(RepeatsAfter(in_use), tries < 8);
  }
  EXPECT_EQ(After(3s), "free");
  monitors_.StartOver();
  EXPECT_EQ(After(0s), "waits, paused");
  EXPECT_FALSE(RepeatsAfter(Error(Code::kInternal, "broken")));
}

TEST_F(MonitorsTest, NewDevicesDoNotWaitButRestartTheMonitors) {
  job_ = {.gpu = "GPU-0", .needs_closed_driver = false, .work = std::make_shared<const GpuPlan>()};
  EXPECT_EQ(After(0s), "free");
  EXPECT_FALSE(RepeatsAfter({}));
  wanted_ = false;
  EXPECT_EQ(After(0s), "no job, paused");
  EXPECT_EQ(After(14s), "no job, paused");
  EXPECT_EQ(After(1s), "no job");
}

TEST_F(MonitorsTest, APauseEndsEvenIfItsJobNeverRuns) {
  Show({});
  EXPECT_EQ(After(0s), "free, paused");
  EXPECT_EQ(After(10min), "free");
  EXPECT_EQ(After(1s), "free");
}

TEST(OpenersTest, TheStepsFitTheProgram) {
  const auto steps = [](GpuProgram program, const char* node = "n1", bool pauses = false) {
    return Openers{.programs = {std::move(program)}}.HowToStop(node, pauses);
  };
  EXPECT_THAT(steps(TestProgram("dcgm-exporter")),
              HasSubstr("node n1 --overwrite nvidia.com/gpu.deploy.dcgm-exporter=false"));
  EXPECT_THAT(steps(TestProgram("agent")), HasSubstr("agent.pauseMonitors"));
  EXPECT_THAT(steps(TestProgram("agent"), "n1", true), testing::Not(HasSubstr("pauseMonitors")));
  EXPECT_THAT(steps(TestProgram("dcgm-exporter"), "gke-a"), HasSubstr("driver-version=reset"));
  EXPECT_THAT(Openers{.pods = {"a/b"}}.HowToStop("", false),
              HasSubstr("dcgm=false nvidia.com/gpu.deploy.dcgm-exporter-dra=false"));
  for (const char* cgroup : {"2:cpu:/kubepods/pod1/c\n1:rdma:/a/k3s.service\n", "0::/a;b.service"})
    EXPECT_THAT(steps(TestProgram("agent", cgroup)), testing::StartsWith("for a DaemonSet"));
  for (const char* cgroup : {
           "0::/../../kubepods-burstable-pod1.slice/cri-containerd-1.scope\n",
           "0::/kubepods.slice/kubepods-pod1.slice/docker-1.scope\n",
           "0::/kubepods.slice/kubepods-pod1.slice/crio-1.scope/container\n",
           "0::/../../pod1/c/init.scope\n",
           "0::/../docker-1.scope\n",
           "0::/system.slice/cri-containerd-1.scope\n",
           "0::/system.slice/crio-1.scope\n",
           "0::/k8s.io/1\n",
           "",
       }) {
    EXPECT_FALSE(TestProgram("agent", cgroup).RunsOnHost()) << cgroup;
  }
  for (const char* cgroup : {
           "0::/user.slice/user-0.slice/session-7.scope\n",
           "0::/../../user.slice/user-0.slice/user@0.service/app.slice/tmux-spawn-1.scope\n",
           "0::/user.slice/user-1.slice/user@1.service/app.slice/app-a\\x2db-1.scope\n",
           "0::/system.slice/docker-1.scope\n",
           "0::/../../../../system.slice/docker-1.scope\n",
           "0::/system.slice/a;b.scope\n",
       }) {
    EXPECT_EQ(steps(TestProgram("nvtop", cgroup)), "stop process 40 on the node") << cgroup;
  }
  GpuProgram service = TestProgram("nv-hostengine", "0::/../../system.slice/d.service\n");
  EXPECT_EQ(
      steps(service),
      "run `systemctl stop d.service` on the node, and afterwards `systemctl start d.service`");
  service.child_of_init = false;
  EXPECT_EQ(steps(service), "stop process 40 on the node");
}

}  // namespace
}  // namespace ndp::maintenance
