#include "config/deployment.h"

#include <fmt/format.h>

#include "config/enum_names.h"

namespace ndp::config {
namespace {

// The values that set a variable. ndp's chart has the same ones as NVIDIA's.
struct ValueOfVariable {
  std::string_view variable, in_charts, in_operator;
};
constexpr ValueOfVariable kValuesOfVariables[] = {
    {"DEVICE_LIST_STRATEGY", "deviceListStrategy", ""},
    {"MIG_STRATEGY", "migStrategy", "mig.strategy"},
    {"NVIDIA_CDI_HOOK_PATH", "cdi.nvidiaHookPath", ""},
    {"NVIDIA_DEV_ROOT", "nvidiaDevRoot", ""},
    {"NVIDIA_DRIVER_ROOT", "nvidiaDriverRoot", ""},
    {"PASS_DEVICE_SPECS", "compatWithCPUManager", ""},
};

}  // namespace

Deployment DetectDeployment(const Inputs& inputs, const os::HostFs& files) {
  const bool on_host = files.IsDirectory("/run/systemd/system");
  if (on_host || !files.IsDirectory(Plugin().socket_dir)) return Deployment::kNdp;
  if (files.IsDirectory("/var/lib/kubelet/pod-resources")) {
    // Our pods always have a status port. Other pods have this mount only if the user has added it.
    if (!inputs.env("KUBERNETES_SERVICE_HOST") || inputs.env("LISTEN_ADDRESS")) {
      return Deployment::kNdp;
    }
  }
  if (files.IsDirectory("/run/nvidia/validations") || files.IsDirectory("/host/var/lib/kubelet")) {
    return Deployment::kGpuOperator;
  }
  return inputs.env("MPS_ROOT") ? Deployment::kNvidiaChart : Deployment::kManifest;
}

Deployment DeploymentIn(const doc::Value& settings) {
  return FromName<Deployment>(settings.At("deployed-by").TextAt("value"))
      .value_or(Deployment::kNdp);
}

std::string HowToSet(Deployment deployment, std::string_view variable, std::string_view value) {
  ValueOfVariable names{};
  for (const ValueOfVariable& each : kValuesOfVariables) {
    if (each.variable == variable) names = each;
  }
  if (deployment == Deployment::kGpuOperator) {
    return names.in_operator.empty()
               ? fmt::format("set {}={} in devicePlugin.env of the GPU Operator's values", variable,
                             value)
               : fmt::format("set {}={} in the GPU Operator's values", names.in_operator, value);
  }
  if (deployment == Deployment::kManifest || names.in_charts.empty()) {
    return fmt::format("set the environment variable {}={} in the plugin's DaemonSet", variable,
                       value);
  }
  if (deployment == Deployment::kNvidiaChart) {
    return fmt::format("set {}={} in the values of NVIDIA's chart", names.in_charts, value);
  }
  if (variable == "DEVICE_LIST_STRATEGY" && value == "auto") {
    return fmt::format("set {}={} (in ndp's chart: {}; {})", variable, value, names.in_charts,
                       kWhatAutoNeeds);
  }
  return fmt::format("set {}={} (in ndp's chart: {})", variable, value, names.in_charts);
}

std::string HowToUseCdi(Deployment deployment) {
  return deployment == Deployment::kGpuOperator
             ? "set cdi.enabled=true in the GPU Operator's values and, if the strategy then has "
               "envvar or volume-mounts, DEVICE_LIST_STRATEGY=cdi-annotations in devicePlugin.env"
             : "set deviceListStrategy to cdi-mounts";
}

std::string HowToMakePrivileged(Deployment deployment) {
  switch (deployment) {
    case Deployment::kNdp:
      return "the plugin must be privileged (in ndp's chart: set devicePlugin.allowReset=true and "
             "remove securityContext; without runtimeClassName, an unset deviceListStrategy then "
             "becomes auto)";
    case Deployment::kGpuOperator:
      return "the plugin is privileged already; drain and reboot the node instead";
    case Deployment::kNvidiaChart:
      return "set securityContext.privileged=true in the values of NVIDIA's chart";
    case Deployment::kManifest:
      break;
  }
  return "make the container privileged in the plugin's DaemonSet";
}

std::string HowToTurnMigOff(Deployment deployment) {
  if (deployment == Deployment::kNdp) return "set mig.layout to all-disabled";
  return deployment == Deployment::kGpuOperator
             ? "label the node nvidia.com/mig.config=all-disabled"
             : "drain the node and run `nvidia-smi -mig 0` on it";
}

std::string HowToReachPodResources(Deployment deployment) {
  switch (deployment) {
    case Deployment::kNdp:
      return "mount pod-resources of the kubelet's --root-dir at /var/lib/kubelet/pod-resources "
             "(in ndp's chart: kubeletDir), or link it there for ndp.service";
    case Deployment::kGpuOperator:
      return "on the node, make /var/lib/kubelet/pod-resources a link to pod-resources in the "
             "kubelet's --root-dir";
    case Deployment::kNvidiaChart:
      return "set nvidiaDriverRoot=/ in the values of NVIDIA's chart if the driver is installed on "
             "the node, or else move to ndp's chart";
    case Deployment::kManifest:
      break;
  }
  return "mount pod-resources of the kubelet's --root-dir at /var/lib/kubelet/pod-resources in the "
         "plugin's DaemonSet";
}

std::string HowToReachDriver(Deployment deployment) {
  switch (deployment) {
    case Deployment::kNdp:
      return "install and load NVIDIA's driver, or check --driver-root (in ndp's chart: "
             "nvidiaDriverRoot)";
    case Deployment::kGpuOperator:
      return "check the GPU Operator's driver and validator pods on this node";
    case Deployment::kNvidiaChart:
      return "check runtimeClassName and nvidiaDriverRoot in the values of NVIDIA's chart";
    case Deployment::kManifest:
      break;
  }
  return "check that the plugin's pod runs with NVIDIA's container runtime (runtimeClassName)";
}

std::string HowToReachDriver(const Settings& settings) {
  if (settings.plugin.deployment != Deployment::kNdp ||
      os::HostFs(settings.common.driver_root_ctr_path).IsDirectory("/")) {
    return HowToReachDriver(settings.plugin.deployment);
  }
  return fmt::format(
      "no driver root is mounted, and NVIDIA's container runtime has not brought the driver. In "
      "ndp's chart, set runtimeClassName=nvidia, or deviceListStrategy=auto ({}). Outside of a "
      "pod, set --driver-root-ctr-path=/",
      kWhatAutoNeeds);
}

std::string HowToSeeNode(const Settings& settings) {
  constexpr char kOnNode[] = "run `sudo ndp doctor` on the node, outside of containers";
  if (settings.plugin.deployment != Deployment::kNdp) return kOnNode;
  const std::string& root = settings.common.driver_root;
  return fmt::format("let ndp see the node: in its chart, set nvidiaDriverRoot=/{}. Or {}",
                     root == "/" ? "" : " and devicePlugin.env.NVIDIA_DRIVER_ROOT=" + root,
                     kOnNode);
}

std::string HowToStartMps(Deployment deployment, std::string_view root) {
  if (deployment == Deployment::kGpuOperator || deployment == Deployment::kNvidiaChart) {
    return "wait until its pod runs. It needs the node's label nvidia.com/mps.capable=true, which "
           "gpu-feature-discovery sets (gfd.enabled=true)";
  }
  return fmt::format(
      "{} it in a pod, and mount the host directory --mps-root at {} there and in the plugin's pod",
      deployment == Deployment::kNdp ? "wait until its pod runs. Without ndp's chart, run" : "run",
      root);
}

}  // namespace ndp::config
