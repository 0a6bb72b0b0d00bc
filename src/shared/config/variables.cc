#include "config/variables.h"

#include <algorithm>

#include "base/path.h"
#include "base/text.h"
#include "os/host_fs.h"

namespace ndp::config {
namespace {

// The variables of NVIDIA's programs 0.20. Empty for the programs that NVIDIA does not have.
std::string_view NvidiaVariables(Program program) {
  switch (program) {
    case Program::kDevicePlugin:
      return "CDI_ANNOTATION_PREFIX CDI_DISABLE_HOOKS CDI_FEATURE_FLAGS CONFIG_FILE "
             "CONTAINER_DRIVER_ROOT DEVICE_DISCOVERY_STRATEGY DEVICE_ID_STRATEGY "
             "DEVICE_LIST_STRATEGY DP_DISABLE_HEALTHCHECKS DP_ENABLE_HEALTHCHECKS "
             "DRIVER_ROOT_CTR_PATH FAIL_ON_INIT_ERROR GDRCOPY_ENABLED GDS_ENABLED IMEX_CHANNEL_IDS "
             "IMEX_REQUIRED KUBELET_SOCKET MIG_STRATEGY MOFED_ENABLED MPS_ROOT "
             "NVIDIA_CDI_HOOK_PATH NVIDIA_CTK_PATH NVIDIA_DEV_ROOT NVIDIA_DRIVER_ROOT "
             "PASS_DEVICE_SPECS SHARED_DEVICES_ALLOCATION_POLICY";
    case Program::kFeatureDiscovery:
      return "CONFIG_FILE CONTAINER_DRIVER_ROOT DEVICE_DISCOVERY_STRATEGY DRIVER_ROOT_CTR_PATH "
             "FAIL_ON_INIT_ERROR GFD_CONFIG_FILE GFD_FAIL_ON_INIT_ERROR GFD_MACHINE_TYPE_FILE "
             "GFD_MIG_STRATEGY GFD_NO_TIMESTAMP GFD_ONESHOT GFD_OUTPUT_FILE GFD_SLEEP_INTERVAL "
             "GFD_USE_NODE_FEATURE_API KUBECONFIG KUBE_API_BURST KUBE_API_QPS MIG_STRATEGY "
             "NAMESPACE NODE_NAME POD_NAME USE_NODE_FEATURE_API";
    case Program::kMpsControlDaemon:
      return "CONFIG_FILE";  // it reads MIG_STRATEGY too, but takes any value
    case Program::kConfigManager:
      return "CONFIG_FILE_DST CONFIG_FILE_SRCDIR DEFAULT_CONFIG FALLBACK_STRATEGIES KUBECONFIG "
             "NODE_LABEL NODE_NAME ONESHOT PROCESS_TO_SIGNAL SEND_SIGNAL SIGNAL";
    case Program::kAgent:
    case Program::kGpuFinder:
      break;
  }
  return "";
}

bool NvidiaReads(Program program, std::string_view name) {
  return std::ranges::count(Split(NvidiaVariables(program), ' '), name) > 0;
}

}  // namespace

std::optional<std::string> VariableValue(Program program, Kind kind, std::string_view name,
                                         std::string text) {
  // The GPU Operator sets it to a path on the host (hostPaths.rootFS), which we may not have here.
  if (name == "HOST_ROOT" && !text.empty()) {
    const os::HostFs root(AbsoluteFrom(text));
    if (!root.IsDirectory("/proc") && !root.IsDirectory("/sys")) return std::nullopt;
  }
  if (!text.empty()) return text;
  if (kind == Kind::kBool && NvidiaReads(program, name)) return "false";
  // NVIDIA's plugin starts with it, and makes annotations that no runtime reads.
  if (name == "CDI_ANNOTATION_PREFIX") return std::nullopt;
  if (kind == Kind::kText || kind == Kind::kChoice) return text;
  return std::nullopt;
}

bool VariableMustBeValid(Program program, std::string_view name) {
  // Ignoring HIDE_POD_NAMES would publish the names.
  return NvidiaVariables(program).empty() || NvidiaReads(program, name) || name == "HIDE_POD_NAMES";
}

}  // namespace ndp::config
