#include "instances/kubelet_roots.h"

#include <gtest/gtest.h>

#include "testing/temp_dir.h"

namespace ndp::instances {
namespace {

TEST(RegistryOfTest, ItIsInTheRootThatHasTheKubeletsSocket) {
  const TempDir node;
  const auto registry = [&] { return RegistryOf(kUsualPluginDirectory, os::HostFs(node.path())); };
  EXPECT_EQ(registry(), node / "var/lib/kubelet/plugins_registry");
  node.Write("var/lib/k0s/kubelet/plugins_registry/x", "");
  EXPECT_EQ(registry(), node / "var/lib/k0s/kubelet/plugins_registry");

  // Left by a chart that expected the usual root.
  node.Write("var/lib/kubelet/plugins_registry/x", "");
  node.Write("data/kubelet/plugins_registry/x", "");
  node.Write("data/kubelet/pod-resources/kubelet.sock", "");
  node.Write("proc/self/mountinfo",
             "1 2 0:3 / /data/kubelet/pods/u/volumes/kubernetes.io~projected/t rw - tmpfs t rw\n");
  EXPECT_EQ(registry(), node / "data/kubelet/plugins_registry");
  node.Write("var/lib/k0s/kubelet/pod-resources/kubelet.sock", "");
  EXPECT_EQ(registry(), node / "var/lib/k0s/kubelet/plugins_registry");
  node.Write("var/lib/kubelet/pod-resources/kubelet.sock", "");
  EXPECT_EQ(registry(), node / "var/lib/kubelet/plugins_registry");
}

}  // namespace
}  // namespace ndp::instances
