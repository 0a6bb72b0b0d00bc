// What has deployed the plugin, so that a next step names something that the user can change there.
// Only texts for people depend on it. Any thread.
#pragma once

#include <string>
#include <string_view>

#include "config/load.h"
#include "os/host_fs.h"

namespace ndp::config {

// Follows any advice to set deviceListStrategy=auto in ndp's chart, where these values defeat it.
inline constexpr std::string_view kWhatAutoNeeds =
    "also remove runtimeClassName and securityContext from the values; the plugin is then "
    "privileged, and chooses the strategy on each node";

// From the variables and mounts of the plugin's container. `files`: the root of this process.
Deployment DetectDeployment(const Inputs& inputs, const os::HostFs& files);

// From the settings in a status document. kNdp if they do not name a known deployment.
Deployment DeploymentIn(const doc::Value& settings);

// "set mig.strategy=mixed in the GPU Operator's values" for MIG_STRATEGY and "mixed".
std::string HowToSet(Deployment deployment, std::string_view variable, std::string_view value);

// From 26.7.3 on, the GPU Operator stops reconciling if CDI is enabled, and the strategy has
// neither cdi-cri nor cdi-annotations. So this step names none of ndp's own strategies there.
std::string HowToUseCdi(Deployment deployment);

std::string HowToMakePrivileged(Deployment deployment);
std::string HowToTurnMigOff(Deployment deployment);
// So that the plugin can ask the kubelet which pods hold devices.
std::string HowToReachPodResources(Deployment deployment);
// If the plugin finds no driver.
std::string HowToReachDriver(Deployment deployment);
// The same, but it also looks whether the pod mounts a driver root.
std::string HowToReachDriver(const Settings& settings);
// So that the plugin can check the container runtime and NVIDIA's toolkit.
std::string HowToSeeNode(const Settings& settings);
// If there is no pod of mps-control-daemon. `root`: where the plugin sees --mps-root.
std::string HowToStartMps(Deployment deployment, std::string_view root);

}  // namespace ndp::config
