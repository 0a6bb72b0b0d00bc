#include "cli/cleanup.h"

#include "os/unix_socket.h"
#include "testing/result_matchers.h"
#include "testing/temp_dir.h"

namespace ndp::cli {
namespace {
using testing::AllOf;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;

class CleanUpTest : public testing::Test {
 protected:
  // A socket that answers until the result is destroyed.
  os::UnixSocketFile Listen(const char* name) {
    auto socket = os::UnixSocketFile::Open(dir_ / name, 0600);
    EXPECT_THAT(socket, IsOk());
    return *std::move(socket);
  }
  void LeaveDeadSocket(const char* name) { Listen(name).LeaveFile(); }
  Status Run(bool force = false) {
    return CleanUp(
        {.plugin_directory = dir_ / "kubelet", .cdi_directory = dir_ / "cdi", .force = force},
        removed_);
  }
  std::string Path(const char* name) const { return (dir_ / name).string(); }

  TempDir dir_;
  std::vector<std::string> removed_;
};

TEST_F(CleanUpTest, RemovesWhatThePluginLeavesAndNothingElse) {
  for (const char* name : {"cdi/k8s.device-plugin.nvidia.com-gpu.json", "cdi/nvidia.yaml",
                           "kubelet/.ndp-config", "kubelet/.ndp-health", "kubelet/.ndp-health.lock",
                           "kubelet/.ndp/7-1.sock", "kubelet/other"}) {
    dir_.Write(name, "");
  }
  LeaveDeadSocket("kubelet/nvidia-gpu-1.sock");
  LeaveDeadSocket("kubelet/amd-gpu.sock");
  const auto other = Listen("kubelet/nvidia-gpu.sock");
  EXPECT_THAT(Run(), IsOk());
  EXPECT_THAT(removed_,
              ElementsAre(Path("cdi/k8s.device-plugin.nvidia.com-gpu.json"), Path("kubelet/.ndp"),
                          Path("kubelet/.ndp-config"), Path("kubelet/.ndp-health"),
                          Path("kubelet/.ndp-health.lock"), Path("kubelet/nvidia-gpu-1.sock")));
  for (const char* name :
       {"cdi/nvidia.yaml", "kubelet/other", "kubelet/amd-gpu.sock", "kubelet/nvidia-gpu.sock"}) {
    EXPECT_TRUE(std::filesystem::exists(dir_ / name)) << name;
  }
}

TEST_F(CleanUpTest, NothingToRemoveIsSuccess) {
  EXPECT_THAT(Run(), IsOk());
  EXPECT_THAT(removed_, IsEmpty());
}

TEST_F(CleanUpTest, RefusesWhileAnInstanceIsRunning) {
  dir_.Write("kubelet/.ndp-config", "");
  std::filesystem::create_directory(dir_ / "kubelet/.ndp");
  const auto instance = Listen("kubelet/.ndp/7-1.sock");
  EXPECT_THAT(Run(/*force=*/true), IsErrorThat(Code::kUnavailable, HasSubstr("helm uninstall")));
  EXPECT_THAT(removed_, IsEmpty());
}

TEST_F(CleanUpTest, RefusesWhileAPodHoldsADeviceUnlessForced) {
  dir_.Write("kubelet/.ndp-config", "");
  dir_.Write("kubelet/kubelet_internal_checkpoint",
             R"({"Data":{"PodDeviceEntries":[{"ResourceName":"nvidia.com/gpu",)"
             R"("DeviceIDs":{"0":["GPU-5f3a::1"]}}]}})");
  EXPECT_THAT(Run(), IsErrorThat(Code::kUnavailable,
                                 AllOf(HasSubstr("GPU-5f3a::1"), HasSubstr("nvidia.com/gpu"))));
  EXPECT_THAT(removed_, IsEmpty());
  EXPECT_THAT(Run(/*force=*/true), IsOk());
  EXPECT_THAT(removed_, ElementsAre(Path("kubelet/.ndp-config")));
}

}  // namespace
}  // namespace ndp::cli
