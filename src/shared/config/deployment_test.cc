#include "config/deployment.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <vector>

#include "testing/temp_dir.h"

namespace ndp::config {
namespace {

TEST(DeploymentTest, FollowsFromMountsAndVariables) {
  const std::string pods = "var/lib/kubelet/pod-resources";
  const struct {
    std::vector<std::string> directories, variables;
    Deployment expected;
  } rows[] = {
      {{pods}, {"LISTEN_ADDRESS", "MPS_ROOT"}, Deployment::kNdp},
      {{"run/systemd/system", "run/nvidia/validations"}, {}, Deployment::kNdp},
      {{"run/nvidia/validations"}, {"LISTEN_ADDRESS", "MPS_ROOT"}, Deployment::kGpuOperator},
      {{}, {"MPS_ROOT"}, Deployment::kNvidiaChart},
      {{}, {"LISTEN_ADDRESS"}, Deployment::kManifest},
      {{pods}, {}, Deployment::kManifest},
  };
  for (const auto& row : rows) {
    const TempDir root;
    root.Write("var/lib/kubelet/device-plugins/file", "");
    for (const std::string& directory : row.directories) root.Write(directory + "/file", "");
    const Inputs inputs{.env = [&row](const std::string& name) -> std::optional<std::string> {
      if (name == "KUBERNETES_SERVICE_HOST" || std::ranges::count(row.variables, name) > 0) {
        return "x";
      }
      return std::nullopt;
    }};
    EXPECT_EQ(DetectDeployment(inputs, os::HostFs(root.path())), row.expected) << &row - rows;
  }
}

TEST(DeploymentTest, AStepNamesWhatTheDeploymentHas) {
  EXPECT_EQ(HowToSet(Deployment::kGpuOperator, "MIG_STRATEGY", "mixed"),
            "set mig.strategy=mixed in the GPU Operator's values");
  EXPECT_EQ(HowToSet(Deployment::kGpuOperator, "PASS_DEVICE_SPECS", "true"),
            "set PASS_DEVICE_SPECS=true in devicePlugin.env of the GPU Operator's values");
  EXPECT_EQ(HowToSet(Deployment::kNvidiaChart, "PASS_DEVICE_SPECS", "true"),
            "set compatWithCPUManager=true in the values of NVIDIA's chart");
  for (const Deployment chartless : {Deployment::kGpuOperator, Deployment::kManifest}) {
    for (const std::string& step :
         {HowToSet(chartless, "MIG_STRATEGY", "mixed"), HowToMakePrivileged(chartless),
          HowToReachPodResources(chartless), HowToReachDriver(chartless),
          HowToStartMps(chartless, "/mps")}) {
      EXPECT_THAT(step, testing::Not(testing::HasSubstr("chart")));
    }
  }
}

}  // namespace
}  // namespace ndp::config
