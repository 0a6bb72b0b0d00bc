#include "holders/ended_pods.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <filesystem>
#include <map>
#include <set>
#include <string>
#include <utility>

#include "os/unix_socket.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::holders {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;
using testing::Optional;

TEST(JudgePodTest, APodHasEndedOnlyIfSomethingIsLost) {
  using enum Evidence;
  const struct {
    const char* what;
    PodFacts pod;
    Evidence wanted;
  } cases[] = {
      {"runs", {.is_listed = true, .has_cgroup = true, .had_cgroup = true}, kUsed},
      {"runs, by its volumes", {.has_directory = true, .has_volumes = true}, kUsed},
      {"runs without volumes", {.is_listed = true, .has_directory = true}, kUnknown},
      {"a volume is set up again",
       {.has_cgroup = true, .has_directory = true, .had_volumes = true},
       kUsed},
      {"is being admitted",
       {.is_listed = true,
        .has_cgroup = false,
        .has_directory = false,
        .was_listed = true,
        .all_have_directories = true},
       kUnknown},
      {"is being admitted, with a GPU in an init container",
       {.has_cgroup = false, .has_directory = false},
       kUnknown},
      {"waits for the API server after a reboot",
       {.has_cgroup = false, .has_directory = true, .all_have_directories = true},
       kUnknown},
      {"the same, by cgroups", {.has_cgroup = false}, kUnknown},
      {"stops after it was deleted by force", {.has_cgroup = true, .was_listed = true}, kUsed},
      {"the same without volumes or cgroups",
       {.has_directory = true, .was_listed = true},
       kUnknown},
      {"the same, and nothing can be seen", {.was_listed = true}, kUnknown},
      {"its traces can no longer be seen", {.had_cgroup = true, .had_volumes = true}, kUnknown},
      {"has completed", {.is_listed = true, .has_cgroup = false, .had_cgroup = true}, kEnded},
      {"has completed, by its volumes",
       {.is_listed = true, .has_directory = true, .had_volumes = true},
       kEnded},
      {"was deleted", {.has_directory = false, .all_have_directories = true}, kEnded},
      {"was deleted before its start", {.has_cgroup = false, .was_listed = true}, kEnded},
  };
  for (const auto& each : cases) EXPECT_EQ(JudgePod(each.pod), each.wanted) << each.what;
}

resources::PodDevices Holding(const std::string& id) {
  resources::PodDevices devices;
  devices.Add("nvidia.com/gpu", id, "a");
  return devices;
}

PodTraces Cgroups(std::set<std::string> pods) {
  PodTraces traces;
  traces.cgroups = std::move(pods);
  return traces;
}

TEST(EndedPodsTest, AStaticPodThatComesBackHoldsItsDevicesAgain) {
  const rpc::PodList answer{.devices = Holding("GPU-0"), .pods = 1};
  EndedPods pods;
  pods.OnCheckpoint(Holding("GPU-0"));
  pods.OnTraces(Cgroups({"a"}));
  EXPECT_FALSE(pods.awaits_start());
  pods.OnAnswer(answer, Cgroups({}));
  EXPECT_EQ(pods.Held(), resources::PodDevices());
  pods.OnAnswer(answer, Cgroups({"a"}));
  EXPECT_EQ(pods.Held(), Holding("GPU-0"));

  pods.OnAnswer(answer, Cgroups({}));
  pods.OnCheckpoint(Holding("GPU-0"));
  EXPECT_EQ(pods.Held(), resources::PodDevices());
  pods.OnCheckpoint(Holding("GPU-1"));
  EXPECT_EQ(pods.Held(), Holding("GPU-1"));
  EXPECT_TRUE(pods.awaits_start());
}

TEST(EndedPodsTest, AnEndIsReportedOnceWithItsEvidence) {
  const rpc::PodList listed{.devices = Holding("GPU-0"), .pods = 1}, empty{.serves_get = false};
  PodTraces with_volumes, no_directory;
  with_volumes.with_volumes = {"a"};
  no_directory.directories.emplace();
  const struct {
    rpc::PodList first_answer;
    PodTraces first_traces;
    rpc::PodList answer;
    PodTraces traces;
    const char* evidence;
  } cases[] = {
      {listed, Cgroups({"a"}), listed, Cgroups({}), "its cgroup is gone"},
      {listed, with_volumes, listed, no_directory, "its volumes are gone"},
      {empty, {}, empty, no_directory, "it has no directory"},
      {listed, {}, empty, Cgroups({}), "the kubelet no longer lists it"},
  };
  for (const auto& each : cases) {
    EndedPods pods;
    pods.OnCheckpoint(Holding("GPU-0"));
    EXPECT_THAT(pods.OnAnswer(each.first_answer, each.first_traces), IsEmpty()) << each.evidence;
    std::multimap<std::string, std::string> reported;
    for (int i = 0; i < 9; ++i) {
      reported.merge(pods.OnAnswer(each.answer, each.traces));
      pods.OnCheckpoint(Holding("GPU-0"));
    }
    EXPECT_THAT(reported, ElementsAre(testing::Pair("a", testing::StartsWith(each.evidence))));
  }
}

TEST(EndedPodsTest, APodThatTheKubeletHasForgottenHoldsItsDevicesWhileItHasProcesses) {
  PodTraces running = Cgroups({"a"});
  running.with_processes = {"a"};
  for (const PodTraces& end : {Cgroups({"a"}), Cgroups({}), PodTraces()}) {
    EndedPods pods;
    pods.OnCheckpoint(Holding("GPU-0"));
    pods.OnTraces(running);
    pods.OnCheckpoint({});
    pods.OnAnswer({}, running);
    EXPECT_EQ(pods.Held(), Holding("GPU-0"));
    pods.OnTraces(end);
    EXPECT_EQ(pods.Held(), resources::PodDevices());
    EXPECT_FALSE(pods.awaits_stop());
  }
}

TEST(EndedPodsTest, OnlyAnOldKubeletLeavesDoubt) {
  rpc::PodList answer{.devices = Holding("GPU-0"), .pods = 1, .serves_get = false};
  EndedPods pods;
  pods.OnCheckpoint(Holding("GPU-0"));
  pods.OnAnswer(answer, {});
  EXPECT_THAT(pods.Doubtful(), IsEmpty());
  pods.OnAnswer(answer, {});
  EXPECT_THAT(pods.Doubtful(), ElementsAre("a"));
  answer.serves_get = true;
  pods.OnAnswer(answer, {});
  EXPECT_THAT(pods.Doubtful(), IsEmpty());
  EXPECT_EQ(pods.Held(), Holding("GPU-0"));
}

TEST(EndedPodsTest, ACgroupWithoutProcessesLeavesDoubt) {
  const rpc::PodList answer{.devices = Holding("GPU-0"), .pods = 1, .serves_get = false};
  PodTraces running = Cgroups({"a"});
  running.with_processes = {"a"};
  EndedPods pods;
  pods.OnCheckpoint(Holding("GPU-0"));
  for (int i = 0; i < 2; ++i) pods.OnAnswer(answer, running);
  EXPECT_THAT(pods.Doubtful(), IsEmpty());
  for (int i = 0; i < 2; ++i) pods.OnAnswer(answer, Cgroups({"a"}));
  EXPECT_THAT(pods.Doubtful(), ElementsAre("a"));
  EXPECT_EQ(pods.Held(), Holding("GPU-0"));
}

TEST(EndedPodsTest, CountsOfDirectoriesEndAPodOnlyAfterSeveralAnswersOfAnOldKubelet) {
  PodTraces traces;
  traces.directories = {"other", "orphan"};
  EndedPods pods;
  pods.OnCheckpoint(Holding("GPU-0"));
  const auto is_held_after = [&](int answers, const rpc::PodList& answer) {
    for (int i = 0; i < answers; ++i) pods.OnAnswer(answer, traces);
    return pods.Held() == Holding("GPU-0");
  };
  // An init container's GPU is in no answer.
  EXPECT_TRUE(is_held_after(9, {.pods = 2}));
  EXPECT_TRUE(is_held_after(9, {.pods = 2, .serves_get = true}));
  EXPECT_TRUE(is_held_after(2, {.pods = 2, .serves_get = false}));
  EXPECT_THAT(pods.Doubtful(), IsEmpty());
  EXPECT_TRUE(is_held_after(1, {.pods = 3, .serves_get = false}));
  EXPECT_TRUE(is_held_after(2, {.pods = 2, .serves_get = false}));
  EXPECT_FALSE(is_held_after(1, {.pods = 2, .serves_get = false}));
  EXPECT_FALSE(is_held_after(1, {.pods = 2})) << "nothing waits any more, so Get is not tried";
}

TEST(PodTracesTest, FindsTheCgroupsOfEachDriverAndVersion) {
  for (const char* pod : {
           "sys/fs/cgroup/kubepods/poda-1",
           "sys/fs/cgroup/memory/kubepods/besteffort/poda-1",
           "host/sys/fs/cgroup/kubepods.slice/kubepods-poda_1.slice",
           "node-cgroups/memory/own/root/kubepods/burstable/poda-1",
           "driver-root/sys/fs/cgroup/k.slice/k-kubepods.slice/k-burstable.slice/k-poda_1.slice",
       }) {
    const TempDir dir;
    dir.Write(std::string(pod) + "/container/kubepods/podnested/cgroup.procs", "");
    EXPECT_THAT(ReadPodTraces({}, {}, os::HostFs(dir.path())).cgroups, Optional(ElementsAre("a-1")))
        << pod;
  }
}

TEST(PodTracesTest, TheCgroupsOfAContainerTellNothing) {
  const TempDir dir;
  dir.Write("sys/fs/cgroup/cgroup.controllers", "");
  const PodTraces traces = ReadPodTraces({}, {"a"}, os::HostFs(dir.path()));
  EXPECT_FALSE(traces.cgroups);
  EXPECT_FALSE(traces.directories);
}

TEST(PodTracesTest, TellsLostVolumesFromThoseThatAPodNeverHad) {
  const TempDir dir;
  dir.Write("k/pods/runs/volumes/kubernetes.io~projected/token/token", "");
  for (const char* pod : {"runs", "ended", "none"})
    dir.Write(std::string("k/pods/") + pod + "/containers/main/1", "");
  for (const char* empty : {"pods/ended/volumes/kubernetes.io~projected", "pods/none/volumes",
                            "pods/starts/volumes/kubernetes.io~projected", "pod-resources"})
    std::filesystem::create_directories(dir / "k" / empty);
  const auto socket = os::UnixSocketFile::Open(dir / "k/pod-resources/kubelet.sock", 0600);
  ASSERT_THAT(socket, IsOk());
  config::Settings settings;
  settings.plugin.socket_dir = "/k/device-plugins";

  const PodTraces traces =
      ReadPodTraces(settings, {"runs", "ended", "none", "starts", "gone"}, os::HostFs(dir.path()));
  EXPECT_THAT(traces.directories, Optional(ElementsAre("ended", "none", "runs", "starts")));
  EXPECT_THAT(traces.with_volumes, ElementsAre("runs"));
  EXPECT_THAT(traces.after_volumes, ElementsAre("ended"));
}

TEST(PodTracesTest, OnlyACgroupThatCountsProcessesShowsARunningPod) {
  for (const auto& [tree, pids] : {std::pair("sys/fs/cgroup/", "sys/fs/cgroup/"),
                                   std::pair("sys/fs/cgroup/memory/", "sys/fs/cgroup/pids/")}) {
    const TempDir dir;
    for (const char* pod : {"runs", "empty", "uncounted"})
      dir.Write(std::string(tree) + "kubepods/pod" + pod + "/cgroup.procs", "");
    dir.Write(std::string(pids) + "kubepods/podruns/pids.current", "10\n");
    dir.Write(std::string(pids) + "kubepods/podempty/pids.current", "0\n");
    EXPECT_THAT(
        ReadPodTraces({}, {"runs", "empty", "uncounted"}, os::HostFs(dir.path())).with_processes,
        ElementsAre("runs"))
        << tree;
  }
}

TEST(PodTracesTest, ATreeOfCgroupsThatCannotBeListedCompletelyTellsNothing) {
  const TempDir dir;
  dir.Write("sys/fs/cgroup/kubepods/poda/cgroup.procs", "");
  dir.Write("sys/fs/cgroup/kubepods/burstable", "not a directory");
  EXPECT_FALSE(ReadPodTraces({}, {"a"}, os::HostFs(dir.path())).cgroups);
}

TEST(PodTracesTest, VolumesThatCannotBeListedCountAsPresent) {
  const TempDir dir;
  for (const char* empty :
       {"pods/all", "pods/one/volumes/kubernetes.io~secret", "pods/none", "pod-resources"})
    std::filesystem::create_directories(dir / "k" / empty);
  // Not even root can list a link to itself.
  std::filesystem::create_symlink("volumes", dir / "k/pods/all/volumes");
  std::filesystem::create_symlink("csi", dir / "k/pods/one/volumes/csi");
  const auto socket = os::UnixSocketFile::Open(dir / "k/pod-resources/kubelet.sock", 0600);
  ASSERT_THAT(socket, IsOk());
  config::Settings settings;
  settings.plugin.socket_dir = "/k/device-plugins";
  EXPECT_THAT(ReadPodTraces(settings, {"all", "one", "none"}, os::HostFs(dir.path())).with_volumes,
              ElementsAre("all", "one"));
}

TEST(EndedPodsTest, WithoutCgroupsAForgottenPodKeepsItsDevicesAndItsPipeWhileItHasVolumes) {
  resources::PodDevices share;
  share.Add("nvidia.com/gpu", "GPU-0::1", "a", /*has_pipe=*/true);
  EndedPods pods;
  pods.OnCheckpoint(share);
  pods.OnTraces({.with_volumes = {"a"}});
  EXPECT_EQ(pods.Held(), share);
  pods.OnCheckpoint({});
  pods.OnTraces({.with_volumes = {"a"}});
  EXPECT_EQ(pods.Held(), share);
  pods.OnTraces({});
  EXPECT_EQ(pods.Held(), resources::PodDevices());
}

TEST(EndedPodsTest, APodThatWasNeverSeenToRunLeavesWithTheCheckpoint) {
  EndedPods pods;
  pods.OnCheckpoint(Holding("GPU-0"));
  pods.OnCheckpoint({});
  EXPECT_EQ(pods.Held(), resources::PodDevices());
}

TEST(EndedPodsTest, APodThatCompletedBeforeTheFirstLookHasEnded) {
  EndedPods pods;
  pods.OnCheckpoint(Holding("GPU-0"));
  pods.OnAnswer({.devices = Holding("GPU-0"), .pods = 1},
                {.directories = std::set<std::string>{"a"}, .after_volumes = {"a"}});
  EXPECT_EQ(pods.Held(), resources::PodDevices());
  pods.OnCheckpoint({});
  EXPECT_EQ(pods.Held(), resources::PodDevices()) << "also when the kubelet forgets it";
}

}  // namespace
}  // namespace ndp::holders
