#include "instances/instances.h"

#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "os/unix_socket.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::instances {
namespace {

class InstancesTest : public testing::Test {
 protected:
  InstancesTest() { dir_.Write(".ndp/not-a-socket", ""); }

  os::UnixSocketFile Own(const char* name) {
    auto socket = os::UnixSocketFile::Open(dir_ / name, 0600);
    EXPECT_THAT(socket, IsOk());
    return *std::move(socket);
  }
  // For the kernel, a socket belongs to the process that called listen() last.
  os::UnixSocketFile OfAnother(const char* name, int queue = 16) {
    os::UnixSocketFile socket = Own(name);
    const pid_t child = fork();
    if (child == 0) _exit(listen(socket.fd(), queue));
    int status = -1;
    EXPECT_EQ(waitpid(child, &status, 0), child);
    EXPECT_EQ(status, 0);
    return socket;
  }
  Instances Now() const { return Instances(dir_.path()); }
  static int Connections(const os::UnixSocketFile& socket) {
    int count = 0;
    while (os::UniqueFd(accept(socket.fd(), nullptr, nullptr))) ++count;
    return count;
  }

  TempDir dir_;
};

TEST_F(InstancesTest, TellsNvidiasSocketFromOursByItsMode) {
  struct Case {
    const char* socket;
    mode_t mode;
    bool other_program;
  };
  const auto another_ndp = OfAnother(".ndp/1-5f3a90c1.sock");
  for (const Case& each : {Case{"nvidia-gpu-5f3a90c1.sock", 0600, false},
                           {"nvidia-gpu-5f3a90c1.sock", 0755, true},
                           {"nvidia-gpu-5f3a90c1.sock", 0700, true},
                           {"nvidia-a100-5f3a90c1.sock", 0755, false},
                           {"nvidia-gpu.sock", 0600, true}}) {
    SCOPED_TRACE(testing::Message() << each.socket << " " << each.mode);
    const auto socket = OfAnother(each.socket);
    ASSERT_EQ(chmod((dir_ / each.socket).c_str(), each.mode), 0);
    EXPECT_EQ(Now().OtherProgramFor("nvidia.com/gpu"), each.other_program ? each.socket : "");
    EXPECT_EQ(Connections(socket), each.other_program ? 1 : 0);
  }
}

TEST_F(InstancesTest, TellsPluginsApartByTheirSockets) {
  struct Case {
    const char* socket;
    bool gpu_plugin, serves, foreign, ndp;
  };
  for (const Case& each : {Case{".ndp/1-5f3a90c1.sock", true, false, false, true},
                           {"nvidia-gpu-5f3a90c1.sock", true, true, false, false},
                           {"nvidia-a100-5f3a90c1.sock", true, false, false, false},
                           {"nvidia-gpu.sock", true, true, false, false},
                           {"nvidia-gpu.shared.sock", true, false, false, false},
                           {"nvidia-mig-1g.10gb.sock", true, false, false, false},
                           {"nvidia-rdma.sock", false, false, true, false},
                           {"amd.com_gpu", false, false, true, false},
                           {"kubelet.sock", false, false, false, false}}) {
    SCOPED_TRACE(each.socket);
    const auto socket = OfAnother(each.socket);
    const Instances now = Now();
    EXPECT_EQ(now.AnotherGpuPluginRuns(), each.gpu_plugin);
    EXPECT_EQ(now.IsAlone(), !each.gpu_plugin);
    EXPECT_EQ(now.AnotherServes("nvidia.com/gpu"), each.serves);
    EXPECT_EQ(now.ForeignPluginRuns(), each.foreign);
    EXPECT_THAT(now.NdpRuns(), IsOkAnd(each.ndp));
  }
}

TEST_F(InstancesTest, SeesDraDriversInTheRegistry) {
  struct Case {
    const char* socket;
    bool ndp, shown, other_driver;
  };
  dir_.Write("plugins_registry/not-a-socket", "");
  for (const Case& each : {Case{"ndp-dra-5f3a90c1.sock", true, true, false},
                           {".ndp-waits-5f3a90c1", true, false, false},
                           {"gpu.nvidia.com-reg.sock", false, false, true},
                           {"gpu.nvidia.com-0a1b-reg.sock", false, false, true},
                           {"compute-domain.nvidia.com-reg.sock", false, false, false}}) {
    SCOPED_TRACE(each.socket);
    const std::string name = std::string("plugins_registry/") + each.socket;
    std::optional socket(OfAnother(name.c_str()));
    const Instances now(dir_ / "device-plugins");
    EXPECT_FALSE(now.OtherDraPlugins(each.socket).ndp);
    EXPECT_EQ(Connections(*socket), 0) << "our own socket is not tried";
    const DraPlugins found = now.OtherDraPlugins("");
    EXPECT_EQ(found.ndp, each.ndp);
    EXPECT_EQ(found.ndp_shown, each.shown);
    EXPECT_EQ(found.other_driver, each.other_driver ? each.socket : "");
    EXPECT_EQ(now.IsAlone(), !each.other_driver);
    EXPECT_TRUE(found.dead.empty());

    socket->LeaveFile();
    socket.reset();
    const Instances killed(dir_ / "device-plugins");
    EXPECT_TRUE(killed.IsAlone());
    EXPECT_EQ(killed.OtherDraPlugins("").dead.size(), each.ndp ? 1U : 0U);
    std::filesystem::remove(dir_ / name);
  }
}

TEST_F(InstancesTest, OwnAndDeadSocketsAreNotOfOthers) {
  for (const char* dead : {".ndp/1-1.sock", "nvidia-gpu-00000001.sock", "other.sock"}) {
    OfAnother(dead).LeaveFile();
  }
  dir_.Write("kubelet_internal_checkpoint", "{}");
  EXPECT_THAT(Now().NdpRuns(), IsOkAnd(false));
  const auto control = Own(".ndp/1-2.sock");
  const auto registered = Own("nvidia-gpu-00000002.sock");
  const auto not_registered = Own("nvidia-gpu.sock");
  EXPECT_FALSE(Now().AnotherGpuPluginRuns());
  EXPECT_FALSE(Now().AnotherServes("nvidia.com/gpu"));
  EXPECT_FALSE(Now().ForeignPluginRuns());
  EXPECT_FALSE(Instances(dir_ / "missing").AnotherGpuPluginRuns());
}

TEST_F(InstancesTest, APluginThatAcceptsNoMoreConnectionsStillRuns) {
  const auto hung = OfAnother("nvidia-gpu.sock", /*queue=*/0);
  const auto waiting = os::ConnectUnix(dir_ / "nvidia-gpu.sock");
  ASSERT_FALSE(os::ConnectUnix(dir_ / "nvidia-gpu.sock").ok());
  EXPECT_TRUE(Now().AnotherGpuPluginRuns());
}

TEST_F(InstancesTest, TriesOnlyTheSocketsThatAQuestionNeedsAndEachOnce) {
  const auto foreign = OfAnother("other.sock");
  std::optional other(OfAnother("nvidia-gpu.sock"));
  const Instances now = Now();
  EXPECT_EQ(Connections(*other), 0);
  EXPECT_TRUE(now.AnotherGpuPluginRuns());
  EXPECT_TRUE(now.AnotherServes("nvidia.com/gpu"));
  EXPECT_EQ(Connections(*other), 1);
  EXPECT_EQ(Connections(foreign), 0);
  other.reset();
  EXPECT_TRUE(now.AnotherGpuPluginRuns());
  EXPECT_FALSE(Now().AnotherGpuPluginRuns());
}

}  // namespace
}  // namespace ndp::instances
