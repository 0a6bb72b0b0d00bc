// The commands of `ndp-kube`.
#include "agent/commands.h"
#include "args/program.h"
#include "kubectl/kubectl.h"

namespace ndp {
namespace {

constexpr args::Command kCommands[] = {
    {"agent", "", "publish the plugin's state to the API server", agent::RunAgent, true},
    {"find-gpus", "", "label this node if it has a GPU", agent::RunGpuFinder, true},
    {"feature-discovery", "gpu-feature-discovery", "publish the labels of this node",
     agent::RunFeatureDiscovery, true},
    {"config-manager", "config-manager", "link the configuration that the node's label selects",
     agent::RunConfigManager, true},
    // kubectl starts the link for `kubectl ndp`.
    {"kubectl", "kubectl-ndp", "show the GPUs of the cluster, and why a pod has none",
     kubectl::RunKubectl, false, "why node top observe migrate check move"},
};

}  // namespace
}  // namespace ndp

int main(int argc, char** argv) {
  return ndp::args::RunProgram("ndp-kube", ndp::kCommands, argc, argv);
}
