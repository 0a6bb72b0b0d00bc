#include "holders/pod_resources_socket.h"

#include <gtest/gtest.h>

#include <vector>

#include "os/unix_socket.h"
#include "testing/temp_dir.h"

namespace ndp::holders {
namespace {

class PodResourcesSocketTest : public testing::Test {
 protected:
  // `kubelet`: its --root-dir, as the container sees it.
  std::filesystem::path Listen(const std::string& kubelet) {
    std::filesystem::path socket = root_.Write(kubelet + "/pod-resources/kubelet.sock", "");
    sockets_.push_back(*os::UnixSocketFile::Open(socket, 0600));
    return socket;
  }
  std::filesystem::path Find() const {
    return FindPodResourcesSocket(settings_, os::HostFs(root_.path()));
  }

  TempDir root_;
  config::Settings settings_;
  std::vector<os::UnixSocketFile> sockets_;
};

TEST_F(PodResourcesSocketTest, NearerPlacesWin) {
  EXPECT_EQ(Find(), root_ / "var/lib/kubelet/pod-resources/kubelet.sock");
  for (const char* kubelet : {"driver-root/var/lib/kubelet", "host/var/lib/k0s/kubelet",
                              "host/var/lib/kubelet", "var/lib/k0s/kubelet", "var/lib/kubelet"}) {
    const std::filesystem::path socket = Listen(kubelet);
    EXPECT_EQ(Find(), socket);
  }
}

TEST_F(PodResourcesSocketTest, ALeftOverFileDoesNotHideTheSocket) {
  root_.Write("host/var/lib/kubelet/pod-resources/kubelet.sock", "");
  const std::filesystem::path socket = Listen("host/var/lib/k0s/kubelet");
  EXPECT_EQ(Find(), socket);
}

TEST_F(PodResourcesSocketTest, AnAbsoluteLinkStaysBelowTheMount) {
  const std::filesystem::path socket = Listen("host/var/snap/kubelet");
  std::filesystem::create_directory(root_ / "host/var/lib");
  std::filesystem::create_directory_symlink("/var/snap/kubelet", root_ / "host/var/lib/kubelet");
  EXPECT_EQ(Find(), socket);
}

TEST_F(PodResourcesSocketTest, TheVolumesOfPodsShowAnotherRootDirectory) {
  const std::filesystem::path socket = Listen("host/data/k");
  root_.Write("proc/self/mountinfo",
              "31 20 8:1 / /host ro - ext4 /dev/sda1 rw\n"
              "32 31 0:52 / /host/data/k/pods/1f/volumes/kubernetes.io~projected/kube-api-access-x "
              "rw - tmpfs tmpfs rw\n");
  EXPECT_EQ(Find(), socket);
  settings_.plugin.socket_dir = "/second/device-plugins";
  EXPECT_EQ(Find(), root_ / "second/pod-resources/kubelet.sock");
}

}  // namespace
}  // namespace ndp::holders
